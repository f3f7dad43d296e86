#!/usr/bin/env bash
# Builds the operators of `make e2e-ecosystem` from their Go modules, and prints their directory. It has the programs in `bin`,
# and a link to each module, for its manifests.
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
out="$CORTEN_CACHE/ecosystem"
mkdir -p "$out/bin"

# build DIRECTORY PACKAGE...
build() { CGO_ENABLED=0 go build -C "$CORTEN_ROOT/e2e/tools/$1" -trimpath -ldflags "-s -w" -o "$out/bin/" "${@:2}"; }
# link DIRECTORY MODULE...
link() {
    for module in "${@:2}"; do
        ln -sfn "$(go list -C "$CORTEN_ROOT/e2e/tools/$1" -m -f '{{.Dir}}' "$module")" "$out/${module##*/}"
    done
}

step "building the operators (a quarter of an hour, once)"
build ecosystem ./cert-manager tool
link ecosystem github.com/{cert-manager/cert-manager,fluxcd/{source,kustomize}-controller,prometheus-operator/prometheus-operator}
build metrics-server tool
link metrics-server sigs.k8s.io/metrics-server
echo "$out"
