#!/usr/bin/env bash
# Builds csi-sanity, upstream's CSI sidecars and local-path-provisioner from their Go modules into the cache.
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
step "building the CSI tools (some minutes, once)"
for module in csi csi-provisioner; do
    CGO_ENABLED=0 go build -C "$CORTEN_ROOT/e2e/tools/$module" -trimpath -ldflags "-s -w" -o "$CORTEN_CACHE/bin/" tool
done
