#!/usr/bin/env bash
# Builds etcdctl 3.5 and 3.6 and etcdutl 3.6 from their published Go modules into the cache, for the store's tests; the plain
# etcdctl is Debian's package etcd-client (3.4 in Debian 12). Those of the wanted versions in the cache are kept.
. "$(dirname "$0")/env.sh"

# tool NAME MINOR DIR PACKAGE
tool() {
    local name="$1" out="$CORTEN_CACHE/bin/$1-$2" module="$CORTEN_ROOT/e2e/tools/$3" package="$4" version
    version="$(sed -n "s,.*go.etcd.io/etcd/$name/v3 v\([^ ]*\).*,\1,p" "$module/go.mod")"
    prints_line "$name version: $version" "$out" version && return
    . "$CORTEN_ROOT/xtask/setup/go.sh"
    step "building $name $version (a minute or two, once)"
    (cd "$module" && CGO_ENABLED=0 GOFLAGS=-mod=mod go build -trimpath -ldflags "-s -w" -o "$out.new" "$package")
    mv "$out.new" "$out"
}

tool etcdctl 3.5 etcdctl/v3.5 .
tool etcdctl 3.6 etcdctl/v3.6 .
tool etcdutl 3.6 etcdutl go.etcd.io/etcd/etcdutl/v3
