#!/usr/bin/env bash
# containerd 1.6.20 loses files of an image's first layer that come before an opaque marker, if their directory has no entry.
#
# The OCI specification lets the marker hide only what lower layers have, wherever it is in the archive. The layer below has
# app/lib/file and then app/.wh..wh..opq. As an image's second layer it keeps the file. As the first it loses it, without an error.
# Run it as root on Debian 12.
#
# Guess before the run: a marker in the first layer has no effect.
# Seen: "first: lost" and "second: kept".
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --pid --fork --mount-proc "$0"
work="$(mktemp -d)"
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'containerd=1.6.20~*'
dpkg-deb -x containerd_*.deb .
mount -t tmpfs none /run
printf '%s\n' 'version = 2' "root = '$work/root'" "disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']" > config.toml
usr/bin/containerd --config config.toml --log-level fatal &
for _ in $(seq 300); do [ -S /run/containerd/containerd.sock ] || sleep 0.1; done
mkdir -p app/lib mounted
touch app/lib/file app/.wh..wh..opq other
tar -cf layer app/lib/file app/.wh..wh..opq
tar -cf base other
try() {
    local ids names
    ids="$(sha256sum "${@:2}" | sed -E 's/^(\w+).*/"sha256:\1"/' | paste -sd,)" names="$(printf '"%s"\n' "${@:2}" | paste -sd,)"
    echo '{"os": "linux", "architecture": "'"$(dpkg --print-architecture)"'", "rootfs": {"type": "layers", "diff_ids": ['"$ids"']}}' > config.json
    echo '[{"Config": "config.json", "RepoTags": ["example.org/'"$1"':1"], "Layers": ['"$names"']}]' > manifest.json
    tar -c manifest.json config.json "${@:2}" | usr/bin/ctr images import - > /dev/null
    usr/bin/ctr images mount "example.org/$1:1" "$work/mounted" > /dev/null
    if [ -e mounted/app/lib/file ]; then echo "$1: kept"; else echo "$1: lost"; fi
    usr/bin/ctr images unmount --rm "$work/mounted" > /dev/null
}
got="$(try first layer; try second base layer)"
echo "$got"
[ "$got" = $'first: lost\nsecond: kept' ] || { echo "this has changed" >&2; exit 1; }
