#!/usr/bin/env bash
# Builds csi-sanity, upstream's CSI sidecars and local-path-provisioner from their Go modules into the cache.
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
step "building the CSI tools (some minutes, once)"
cd "$CORTEN_ROOT/e2e/tools/csi"
CGO_ENABLED=0 go build -trimpath -ldflags "-s -w" -o "$CORTEN_CACHE/bin/" tool
