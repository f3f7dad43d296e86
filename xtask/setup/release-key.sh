#!/usr/bin/env bash
# Installs ssh-keygen, and makes the key that signs releases unless it exists.
# usage: release-key.sh FILE|none
. "$(dirname "$0")/env.sh"
[ "$1" != none ] || exit 0
"$CORTEN_ROOT/xtask/setup/packages.sh" package
[ ! -e "$1" ] || exit 0
step "making the signing key $1"
mkdir -p "$(dirname "$1")"
ssh-keygen -q -t ed25519 -N '' -C corten-release -f "$1"
echo "Keep a copy of it: hosts that run this release accept only releases of this key. \`ssh-keygen -p\` adds a passphrase." >&2
