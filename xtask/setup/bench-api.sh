#!/usr/bin/env bash
# Implements `make bench-api`: corten-apiserver on corten-store beside upstream's kube-apiserver on etcd, taking turns,
# in a table. Nothing here passes or fails.
# SUITE=crds selects the suite of CustomResourceDefinitions.
# Arguments go to the comparison (`--help` lists them): `xtask/setup/bench-api.sh --percent 5 --turns 1 --only "list of"`.
. "$(dirname "$0")/env.sh"
step "building (release, and the servers as they are installed)"
cargo build --release --locked --workspace --bin corten-bench
cargo build --profile dist --locked --workspace --bin corten-store --bin corten-apiserver
"$(dirname "$0")/etcd.sh"
"$(dirname "$0")/kube-apiserver.sh"
step "comparing; about an hour with all loads"
echo "machine: $(nproc) cores, $(awk '/MemTotal/ {printf "%.0f GiB", $2/1048576}' /proc/meminfo), $(uname -r)"
"$CARGO_TARGET_DIR/release/corten-bench" "${SUITE:-api}" --ours "$CARGO_TARGET_DIR/dist" --theirs "$CORTEN_CACHE/bin" "$@"
