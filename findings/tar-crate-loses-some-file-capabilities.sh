#!/usr/bin/env bash
# The Rust crate tar 0.4.46 unpacks a file without its capabilities if their mask has the byte 0x0a, and reports no error.
#
# A PAX record begins with its length, so its value may hold any byte. The crate splits records at line feeds instead. The mask of
# cap_dac_override and cap_fowner together is one. GNU tar restores both files below. Run it as root.
#
# Guess before the run: the same, from the crate's source.
# Seen: "gnu: 2 10" and "crate: 2 none".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir gnu src
touch 2 10
python3 -c "
import os
for mask in (2, 10): os.setxattr(str(mask), 'security.capability', bytes([1, 0, 0, 2, mask] + [0] * 15))"
tar --xattrs --xattrs-include='*' -cf layer.tar 2 10
tar --xattrs --xattrs-include='*' -xf layer.tar -C gnu
printf '%s\n' '[package]' 'name = "try"' 'edition = "2021"' '[workspace]' '[dependencies]' 'tar = "=0.4.46"' > Cargo.toml
cat > src/main.rs <<'RS'
fn main() {
    let mut archive = tar::Archive::new(std::fs::File::open("layer.tar").unwrap());
    archive.set_unpack_xattrs(true);
    archive.unpack("crate").unwrap();
}
RS
CARGO_TARGET_DIR="$work/target" cargo run -q
got="$(python3 -c "
import os
mask = lambda path: os.getxattr(path, 'security.capability')[4] if 'security.capability' in os.listxattr(path) else 'none'
for tool in ('gnu', 'crate'): print(tool + ':', mask(tool + '/2'), mask(tool + '/10'))")"
echo "$got"
[ "$got" = $'gnu: 2 10\ncrate: 2 none' ] || { echo "this has changed" >&2; exit 1; }
