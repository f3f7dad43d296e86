#!/usr/bin/env bash
# `make bench SUITE=test-clusters`: finds real CRDs in the pinned Go modules of their operators, and runs
# e2e/tools/envtest-bench with them.
# usage: test-clusters.sh PROGRAM [ARGUMENT...]; PROGRAM is a build of cortenctl or corten. `--help` lists the arguments.
. "$(dirname "$0")/../../xtask/setup/env.sh"
. "$CORTEN_ROOT/xtask/setup/go.sh"
"$CORTEN_ROOT/xtask/setup/tools.sh" etcd-3.6 kube-apiserver envtest-bench

# usage: module DIRECTORY MODULE; prints where the module's files are, in the version that e2e/tools/DIRECTORY pins.
module() { go mod download -C "$CORTEN_ROOT/e2e/tools/$1" -json "github.com/$2" | jq -er .Dir; }
crds="$("$CORTEN_ROOT/xtask/setup/gateway-api.sh")"
crds+=":$(module ecosystem prometheus-operator/prometheus-operator)/example/prometheus-operator-crd"
more_crds="$(module ecosystem cert-manager/cert-manager)/deploy/crds"
more_crds+=":$(module ecosystem fluxcd/source-controller)/config/crd/bases"
more_crds+=":$(module ecosystem fluxcd/kustomize-controller)/config/crd/bases"
more_crds+=":$(module cloudnative-pg cloudnative-pg/cloudnative-pg)/config/crd/bases"
more_crds+=":$(module keda kedacore/keda/v2)/config/crd/bases"

exec envtest-bench --ours "$1" --theirs "$CORTEN_CACHE/bin" --crds "$crds" --more-crds "$more_crds" "${@:2}"
