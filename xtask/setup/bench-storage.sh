#!/usr/bin/env bash
# Implements `make bench-storage`. Arguments go to the comparison (`--help` lists them).
. "$(dirname "$0")/env.sh"
step "building (release, and the servers as they are installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten --bin corten-store --bin corten-apiserver --bin corten-controllers
"$(dirname "$0")/csi.sh"
. "$(dirname "$0")/go.sh"
bin="$CORTEN_CACHE/bin"
step "building kube-controller-manager, of the conformance suite's version (some minutes, once)"
CGO_ENABLED=0 GOFLAGS=-mod=mod go build -C "$CORTEN_ROOT/e2e/conformance" -trimpath -ldflags "-s -w" \
    -o "$bin/kube-controller-manager" k8s.io/kubernetes/cmd/kube-controller-manager
"$CORTEN_ROOT/examples/demo/image.sh" "$CORTEN_CACHE/demo.tar"
"$CARGO_TARGET_DIR/release/corten-bench" storage --ours "$CARGO_TARGET_DIR/dist" --image "$CORTEN_CACHE/demo.tar" \
    --binder "$bin/kube-controller-manager" --provisioner "$bin/local-path-provisioner" "$@"
