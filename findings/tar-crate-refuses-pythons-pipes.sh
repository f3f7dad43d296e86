#!/usr/bin/env bash
# The Rust crate tar 0.4.46 cannot read the device numbers of a named pipe that Python's tarfile has written.
#
# Only devices have such numbers. GNU tar writes zeros for all other entries, Python leaves the fields empty, and both read either. The crate
# answers "numeric field was not a number" for an empty field, so a program that makes pipes and devices by one piece of code refuses the
# archive. Image layers are written by both.
#
# Seen: "gnu: 0" and "python: numeric field was not a number:  when getting device_major for pipe".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkfifo pipe
tar --format=ustar -cf gnu.tar pipe
python3 - <<'PY'
import tarfile
with tarfile.open("python.tar", "w", format=tarfile.USTAR_FORMAT) as archive:
    archive.add("pipe")
PY
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "try"
version = "0.0.0"
edition = "2021"
[workspace]
[dependencies]
tar = { version = "=0.4.46", default-features = false }
TOML
cat > src/main.rs <<'RS'
fn main() {
    for name in ["gnu", "python"] {
        let mut archive = tar::Archive::new(std::fs::File::open(format!("{name}.tar")).unwrap());
        let entry = archive.entries().unwrap().next().unwrap().unwrap();
        match entry.header().device_major() {
            Ok(major) => println!("{name}: {}", major.unwrap_or(0)),
            Err(error) => println!("{name}: {error}"),
        }
    }
}
RS
got="$(CARGO_TARGET_DIR="$work/target" cargo run -q)"
echo "$got"
[ "$got" = $'gnu: 0\npython: numeric field was not a number:  when getting device_major for pipe' ] || { echo "this has changed" >&2; exit 1; }
