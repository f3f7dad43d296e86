#!/usr/bin/env bash
# Makes the image archive NAME.tar in the current directory, as root: the layer of the demo's image, and two more with what a user
# namespace handles differently. One of its files belongs to the user ID OWNER.
# usage: layers.sh DEMO.tar NAME OWNER
set -euo pipefail
mkdir "$2"
tar -xf "$1" -C "$2" layer.tar
cd "$2"
mkdir -p lower/data/replaced lower/data/kept upper/data/replaced upper/data/kept
touch lower/data/{deleted,owned,replaced/old,kept/old} upper/data/{.wh.deleted,replaced/.wh..wh..opq,replaced/new,kept/new}
mknod lower/data/device c 1 3
chown "$3:$3" lower/data/owned
# An image must not be able to hide a directory by the attribute with which overlayfs does that.
python3 -c 'import os; os.setxattr("upper/data/kept", "user.overlay.opaque", b"y")'
for layer in lower upper; do tar --xattrs --numeric-owner -C "$layer" -cf "$layer.tar" data; done
ids="$(sha256sum layer.tar lower.tar upper.tar | sed 's/ .*/"/; s/^/"sha256:/' | paste -sd,)"
architecture="$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')"
cat > config.json <<JSON
{"architecture":"$architecture","os":"linux","config":{"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":[$ids]}}
JSON
echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"$2:1\"],\"Layers\":[\"layer.tar\",\"lower.tar\",\"upper.tar\"]}]" > manifest.json
tar -cf "../$2.tar" manifest.json config.json layer.tar lower.tar upper.tar
