#!/usr/bin/env bash
# Copies the Gateway API's CustomResourceDefinitions from their Go module into the cache, and prints their directory.
. "$(dirname "$0")/env.sh"
read -r module version _ < "$CORTEN_ROOT/e2e/tools/gateway-api/go.sum"
out="$CORTEN_CACHE/gateway-api-$version"
if [ ! -d "$out" ]; then
    . "$(dirname "$0")/go.sh"
    cd "$CORTEN_ROOT/e2e/tools/gateway-api"
    go mod download "$module@$version"
    install -D -m 644 -t "$out.new" "$(go env GOMODCACHE)/$module@$version"/config/crd/standard/*.yaml
    mv "$out.new" "$out"
fi
echo "$out"
