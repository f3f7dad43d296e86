#!/usr/bin/env bash
# The Rust crate oci-spec 0.10.0 cannot read the image references that it writes when the registry is named by an IPv6 address.
#
# `[::1]:5000/lib/app:1` is valid by the grammar of references that registries and Docker share. `Reference::with_tag` takes such a registry and prints
# the reference, but parsing that text fails. Registries on the link-local or unique local addresses of a cluster cannot be named.
#
# Seen: "[::1]:5000/lib/app:1: invalid reference format".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "try"
version = "0.0.0"
edition = "2021"
[workspace]
[dependencies]
oci-spec = { version = "=0.10.0", default-features = false, features = ["distribution"] }
TOML
cat > src/main.rs <<'RS'
use oci_spec::distribution::Reference;

fn main() {
    let text = Reference::with_tag("[::1]:5000".into(), "lib/app".into(), "1".into()).whole();
    match text.parse::<Reference>() {
        Ok(read) => println!("{text}: {read}"),
        Err(error) => println!("{text}: {error}"),
    }
}
RS
got="$(CARGO_TARGET_DIR="$work/target" cargo run -q)"
echo "$got"
[ "$got" = "[::1]:5000/lib/app:1: invalid reference format" ] || { echo "this has changed" >&2; exit 1; }
