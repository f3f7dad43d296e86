#!/usr/bin/env bash
# Builds the operators of the suite `ecosystem` from their Go modules into $CORTEN_ECOSYSTEM. It has the programs in `bin`,
# and a link to each module, for its manifests.
# usage: ecosystem.sh [TEST_MODULE]; those named below have a Go module of their own, because their libraries conflict.
. "$(dirname "$0")/env.sh"
. "$(dirname "$0")/go.sh"
out="$CORTEN_ECOSYSTEM"
mkdir -p "$out"/{bin,built}

# build DIRECTORY PACKAGE...; Go trims its cache after five days, and would then compile unchanged programs again.
build() {
    local module="$CORTEN_ROOT/e2e/tools/$1" built="$out/built/$1"
    CGO_ENABLED=0 install_once "$built" "$(go_digest "$module") ${*:2}" \
        go build -C "$module" "$go_quick_build" -trimpath -ldflags "-s -w" -o "$built/" "${@:2}"
    ln -f "$built"/* "$out/bin/"
}
# link DIRECTORY MODULE...; a major version is not part of a link's name.
link() {
    for module in "${@:2}"; do
        ln -sfn "$(go mod download -C "$CORTEN_ROOT/e2e/tools/$1" -json "$module" | jq -r .Dir)" "$out/$(basename "${module%/v[0-9]*}")"
    done
}

if [ $# = 1 ]; then
    name="${1//_/-}"
    build "$name" tool
    case "$name" in
        cloudnative-pg) link "$name" github.com/cloudnative-pg/cloudnative-pg ;;
        keda) link "$name" github.com/kedacore/keda/v2 ;;
        kube-state-metrics) link "$name" k8s.io/kube-state-metrics/v2; "$CORTEN_ROOT/xtask/setup/tools.sh" prometheus-static ;;
        velero) "$CORTEN_ROOT/xtask/setup/tools.sh" rclone ;;
    esac
    exit
fi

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
