#!/usr/bin/env bash
# Builds the operators of the suite `ecosystem` from their Go modules into $CORTEN_ECOSYSTEM. It has the programs in `bin`,
# and a link to each module, for its manifests.
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
out="$CORTEN_ECOSYSTEM"
mkdir -p "$out/bin"

# build DIRECTORY PACKAGE...
build() { CGO_ENABLED=0 go build -C "$CORTEN_ROOT/e2e/tools/$1" -trimpath -ldflags "-s -w" -o "$out/bin/" "${@:2}"; }
# link DIRECTORY MODULE...; a major version is not part of a link's name.
link() {
    for module in "${@:2}"; do
        ln -sfn "$(go mod download -C "$CORTEN_ROOT/e2e/tools/$1" -json "$module" | jq -r .Dir)" "$out/$(basename "${module%/v[0-9]*}")"
    done
}

step "building the operators (a quarter of an hour, once)"
build ecosystem ./cert-manager tool
link ecosystem github.com/{cert-manager/cert-manager,fluxcd/{source,kustomize}-controller}
link ecosystem github.com/{open-policy-agent/gatekeeper/v3,prometheus-operator/prometheus-operator}
build metrics-server tool
link metrics-server sigs.k8s.io/metrics-server

# Argo CD's module has its manifests, but cannot be built outside its repository.
argo_cd=3.4.3
link ecosystem "github.com/argoproj/argo-cd/v3@v$argo_cd"
"$CORTEN_ROOT/xtask/setup/packages.sh" ecosystem
if [ ! -e "$out/argocd-$argo_cd" ]; then
    command -v micromamba >/dev/null || { echo "install micromamba: Argo CD comes from conda-forge" >&2; exit 1; }
    micromamba create -q -y -p "$out/argocd-$argo_cd" -c conda-forge "argocd-cli=$argo_cd" >&2
fi
ln -sf "$out/argocd-$argo_cd/bin/argocd" "$out/bin/argocd"
