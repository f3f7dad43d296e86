#!/usr/bin/env bash
# Implements `make judge-plan`: builds and installs what one part of the judge of `corten plan` needs, and runs it.
# usage: [CLIENT=PROGRAM] run.sh lab|upstream|random|random-upstream|revision|post-mortems|speed [ARGUMENT...]; CLIENT is a finished build that makes the plans.
. "$(dirname "$0")/../../xtask/setup/env.sh"
cd "$CORTEN_ROOT"
arguments=()
xtask/setup/packages.sh python
xtask/setup/tools.sh kubectl
case "$1" in
    lab)
        xtask/setup/packages.sh run
        xtask/setup/tools.sh helm-3 helm-4
        # A test target makes cargo choose the features of the tests' build.
        cargo build --locked --workspace --test=cli --bin=corten{,-{store,apiserver,scheduler,controllers,node-agent,proxy}}
        add_runc "$CARGO_TARGET_DIR/debug"
        examples/demo/image.sh "$CORTEN_CACHE/demo.tar"
        arguments=(--corten "$CARGO_TARGET_DIR/debug/corten" --image "$CORTEN_CACHE/demo.tar") ;;
    upstream | random-upstream | revision | post-mortems)
        xtask/setup/tools.sh helm-3 helm-4 etcd-3.6 kubernetes-server gatekeeper-chart
        export GATEKEEPER_CHART="$CORTEN_CACHE/bin/gatekeeper-chart"
        ln -sf "$CORTEN_CACHE/bin/etcd-3.6" "$CORTEN_CACHE/bin/kubernetes-server/"
        arguments=(--programs "$CORTEN_CACHE/bin/kubernetes-server") ;;
esac
[ -n "${CLIENT:-}" ] || build_optimized release cortenctl
step "judging"
python3 -B e2e/plan/main.py "$@" --client "${CLIENT:-$CARGO_TARGET_DIR/release/cortenctl}" "${arguments[@]}"
