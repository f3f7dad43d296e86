#!/usr/bin/env bash
# Implements `make bench-network`: the network's parts beside their peers, in labs on this machine.
# Arguments go to the comparison (`--help` lists them): `xtask/setup/bench-network.sh --parts ingress --percent 10 --turns 1`.
. "$(dirname "$0")/env.sh"
"$CORTEN_ROOT/xtask/setup/network-peers.sh"
step "building (release, and Corten as it is installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten --bin corten-proxy
step "comparing"
"$CARGO_TARGET_DIR/release/corten-bench" network --ours "$CARGO_TARGET_DIR/dist" --theirs "$CORTEN_CACHE/bin" "$@"
