#!/usr/bin/env bash
# rcgen 0.14.10 labels the key of a signing request with the curve that goes with the hash of its signature.
#
# `openssl req` signs with SHA-256 whatever the curve. For a P-384 key, the certificate then has that key under the name of P-256,
# and OpenSSL cannot load it. With `-sha384` the same key gets a good certificate.
#
# Seen: "sha256: prime256v1 unusable" and "sha384: secp384r1 usable".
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
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out key.pem
got="$(for hash in sha256 sha384; do
    openssl req -new -key key.pem "-$hash" -subj /CN=jane | target/debug/sign > cert.pem
    curve="$(openssl asn1parse -in cert.pem 2>&1 | grep -o "prime256v1\|secp384r1" || cat cert.pem)"
    openssl x509 -in cert.pem -noout -pubkey >/dev/null 2>&1 && state=usable || state=unusable
    echo "$hash: $curve $state"
done)"
echo "$got"
[ "$got" = $'sha256: prime256v1 unusable\nsha384: secp384r1 usable' ] || { echo "this has changed" >&2; exit 1; }
