#!/usr/bin/env bash
# rcgen 0.14.10 signs a request with several organizations, and issues the certificate with only the last one.
#
# Kubernetes reads each O as a group, so the user silently loses groups. rcgen keeps a subject in a map by attribute type.
# Go puts all organizations into one multi-valued name component instead. rcgen refuses that form.
#
# Seen: "subject=CN=jane,O=ops", and "Could not parse certificate".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "sign"
version = "0.0.0"
edition = "2021"
[workspace]
[dependencies]
rcgen = { version = "=0.14.10", features = ["x509-parser"] }
TOML
cat > src/main.rs <<'RS'
fn main() {
    let ca = rcgen::Issuer::new(Default::default(), rcgen::KeyPair::generate().unwrap());
    let request = std::io::read_to_string(std::io::stdin()).unwrap();
    match rcgen::CertificateSigningRequestParams::from_pem(&request) {
        Ok(request) => print!("{}", request.signed_by(&ca).unwrap().pem()),
        Err(error) => println!("{error}"),
    }
}
RS
CARGO_TARGET_DIR="$work/target" cargo build -q
sign() { openssl req -new -newkey ed25519 -nodes -keyout key.pem -multivalue-rdn -subj "$1" 2>/dev/null | target/debug/sign; }
got="$(sign /O=dev/O=ops/CN=jane | openssl x509 -noout -subject -nameopt RFC2253; sign /O=dev+O=ops/CN=jane)"
echo "$got"
[ "$got" = $'subject=CN=jane,O=ops\nCould not parse certificate' ] || { echo "this has changed" >&2; exit 1; }
