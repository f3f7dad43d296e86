#!/usr/bin/env bash
# Builds the oracle e2e/tools/$1, a wrapper around upstream's packages, into the cache, unless its sources are unchanged.
. "$(dirname "$0")/env.sh"
module="$CORTEN_ROOT/e2e/tools/$1"
out="$CORTEN_CACHE/bin/$1"
files="$(find "$module" -type f | sort | xargs -d '\n' cat | sha256sum | cut -d ' ' -f 1)"
[ -x "$out" ] && [ "$(cat "$out.of" 2>/dev/null)" = "$files" ] && exit 0
. "$(dirname "$0")/go.sh"
step "building upstream's packages as an oracle (some minutes, once)"
cd "$module"
CGO_ENABLED=0 GOFLAGS=-mod=mod go build -trimpath -ldflags "-s -w" -o "$out.new" .
[ ! -d autoscaler ] || CGO_ENABLED=0 GOFLAGS=-mod=mod go test -c -vet=off -trimpath -ldflags "-s -w" -o "$out-autoscaler" ./autoscaler
mv "$out.new" "$out"
echo "$files" > "$out.of"
