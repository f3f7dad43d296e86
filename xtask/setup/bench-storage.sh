#!/usr/bin/env bash
# Implements `make bench-storage`. Arguments go to the comparison (`--help` lists them).
. "$(dirname "$0")/env.sh"
step "building (release, and the servers as they are installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten --bin corten-store --bin corten-apiserver --bin corten-controllers
"$(dirname "$0")/csi.sh"
"$(dirname "$0")/kube-apiserver.sh" kube-controller-manager
bin="$CORTEN_CACHE/bin"
"$CORTEN_ROOT/examples/demo/image.sh" "$CORTEN_CACHE/demo.tar"
"$CARGO_TARGET_DIR/release/corten-bench" storage --ours "$CARGO_TARGET_DIR/dist" --image "$CORTEN_CACHE/demo.tar" \
    --binder "$bin/kube-controller-manager" --provisioner "$bin/local-path-provisioner" "$@"
