#!/usr/bin/env bash
# Implements `make bench-volume`: how latencies of corten-store hold over time, then etcd's. Nothing here passes or fails.
# Arguments go to the measurement (`--help` lists them).
. "$(dirname "$0")/env.sh"
step "building (release)"
cargo build --release --locked --workspace --bin corten-store --bin corten-bench
"$(dirname "$0")/etcd.sh"
step "loading; about half an hour for each store"
release="$CARGO_TARGET_DIR/release"
"$release/corten-bench" volume --ours "$release" --theirs "$CORTEN_CACHE/bin" "$@"
