#!/usr/bin/env bash
# `make conformance`: FOCUS and SKIP are regular expressions of names, CONTENT is protobuf or json, PROCS tests run at the same
# time, LOOK=1 leaves the table as it is. LABELS is a Ginkgo label filter. Other flags go through ARGS.
. "$(dirname "$0")/setup/env.sh"
optimize_rocksdb
step "building (release)"
cargo build --release --locked --workspace --bin corten --bin conformance
read -ra args <<<"${ARGS:-}"
exec "$CARGO_TARGET_DIR/release/conformance" --programs "$CORTEN_CACHE/conformance" --project "$CORTEN_ROOT" \
    --labels "${LABELS-Conformance}" \
    --focus "${FOCUS:-}" --skip "${SKIP:-}" --content "${CONTENT:-protobuf}" --procs "${PROCS:-4}" ${LOOK:+--look} "${args[@]}"
