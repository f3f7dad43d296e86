#!/usr/bin/env bash
# Implements `make bench-top`. Arguments go to the comparison (`--help` lists them).
. "$(dirname "$0")/env.sh"
step "building (release, and the servers as they are installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten-store --bin corten-apiserver
. "$(dirname "$0")/go.sh"
step "building metrics-server (some minutes, once)"
CGO_ENABLED=0 GOFLAGS=-mod=mod go build -C "$CORTEN_ROOT/e2e/tools/metrics-server" -trimpath -ldflags "-s -w" \
    -o "$CORTEN_CACHE/bin/metrics-server" sigs.k8s.io/metrics-server/cmd/metrics-server
"$CARGO_TARGET_DIR/release/corten-bench" top --ours "$CARGO_TARGET_DIR/dist" --theirs "$CORTEN_CACHE/bin" "$@"
