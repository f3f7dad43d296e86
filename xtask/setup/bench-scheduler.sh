#!/usr/bin/env bash
# Implements `make bench-scheduler`. Arguments go to the comparison (`--help` lists them).
. "$(dirname "$0")/env.sh"
step "building (release, and the servers as they are installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten-store --bin corten-apiserver --bin corten-scheduler
. "$(dirname "$0")/go.sh"
step "building kube-scheduler, of the conformance suite's version (some minutes, once)"
CGO_ENABLED=0 GOFLAGS=-mod=mod go build -C "$CORTEN_ROOT/e2e/conformance" -trimpath -ldflags "-s -w" \
    -o "$CORTEN_CACHE/bin/kube-scheduler" k8s.io/kubernetes/cmd/kube-scheduler
step "comparing; about half an hour with all loads"
"$CARGO_TARGET_DIR/release/corten-bench" scheduler --ours "$CARGO_TARGET_DIR/dist" --theirs "$CORTEN_CACHE/bin" "$@"
