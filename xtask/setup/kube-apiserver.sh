#!/usr/bin/env bash
# Builds upstream's kube-apiserver from its published Go modules into the cache: a test runs it on the store. With the
# argument `kube-controller-manager`, builds that from the same modules. One of the wanted version in the cache is kept.
. "$(dirname "$0")/env.sh"
program="${1:-kube-apiserver}"
case "$program" in
    kube-apiserver) package=. ;;
    kube-controller-manager) package=./controller-manager ;;
    *) echo "unknown program: $program" >&2; exit 2 ;;
esac
module="$CORTEN_ROOT/e2e/tools/kube-apiserver"
version="$(sed -n 's,.*k8s.io/kubernetes v,v,p' "$module/go.mod" | head -n 1)"
out="$CORTEN_CACHE/bin/$program"
prints_line "Kubernetes $version" "$out" --version && exit 0
. "$(dirname "$0")/go.sh"
step "building $program $version (ten minutes or more, once)"
cd "$module"
v=k8s.io/component-base/version
CGO_ENABLED=0 GOFLAGS=-mod=mod go build -trimpath -ldflags "-s -w -X $v.gitVersion=$version -X $v.gitMajor=1 -X $v.gitMinor=35" -o "$out.new" "$package"
mv "$out.new" "$out"
