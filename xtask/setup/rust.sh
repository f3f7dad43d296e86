#!/usr/bin/env bash
# Says what is missing if the pinned Rust toolchain cannot be used. rustup installs it on first use.
. "$(dirname "$0")/env.sh"
cd "$CORTEN_ROOT"
wanted="$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)"
found="$(rustc --version | cut -d' ' -f2)" || found=""
[ "$(printf '%s\n' "$wanted" "$found" | sort -V | sed -n 1p)" = "$wanted" ] && exit 0
echo "Corten needs Rust $wanted, and found ${found:-none}. Install rustup, which then fetches that version." >&2
exit 1
