#!/usr/bin/env bash
# The Rust crate kube-core 2.0.1 writes the patch of an AdmissionResponse as a list of numbers.
#
# Kubernetes describes that field as a base64 string, and the libraries of other languages send one. kube-apiserver takes the list all
# the same, because Go's JSON decoder fills bytes from either. Any other reader of the response, such as a test harness or another API
# server, must accept both.
#
# Seen: the patch `[]` is written as [91,93].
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
kube-core = { version = "=2.0.1", features = ["admission"] }
k8s-openapi = { version = "0.26", features = ["latest"] }
json-patch = "4"
serde_json = "1"
[profile.dev]
debug = false
TOML
cat > src/main.rs <<'RS'
use kube_core::admission::AdmissionResponse;

fn main() {
    let response = AdmissionResponse::invalid("").with_patch(json_patch::Patch(Vec::new()));
    println!("{}", serde_json::to_value(response.unwrap()).unwrap()["patch"]);
}
RS
got="$(CARGO_TARGET_DIR="$work/target" cargo run -q)"
echo "$got"
[ "$got" = "[91,93]" ] || { echo "this has changed" >&2; exit 1; }
