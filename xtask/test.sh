#!/usr/bin/env bash
# Runs tests with cargo-nextest, and fails if they leave something behind on the machine. docs/testing.md explains the stages.
# usage: [ONLY=REGEX] [CRATE=NAME] test.sh unit|cluster|system... | long | suite NAME
. "$(dirname "$0")/setup/env.sh"
cd "$CORTEN_ROOT"
export CORTEN_CACHE
nextest() { cargo nextest "$1" --workspace --locked "${@:2}"; }

# Kernel objects of the kinds that tests make. A cluster of `make up` or `make lab` has other names and paths.
kernel_objects() {
    [ ! -d /run/netns ] || find /run/netns -mindepth 1 -printf 'network namespace %f\n'
    awk '$2 ~ /corten-e2e|\/\.tmp/ { print "mount " $2 }' /proc/self/mounts
    losetup --list --noheadings --output BACK-FILE | awk '/corten-e2e|\/\.tmp/ { print "loop device " $1 }'
    find /sys/fs/cgroup -maxdepth 2 -type d -name 'corten?*' -printf 'cgroup %p\n'
}

# usage: leaves_nothing COMMAND...
leaves_nothing() {
    local PATH="$PATH:/usr/sbin:/sbin" before left status=0
    before="$(kernel_objects | sort)"
    "$@" || status=$?
    left="$(comm -13 <(echo "$before") <(kernel_objects | sort))"
    [ -z "$left" ] || { printf 'the tests left behind:\n%s\n' "$left" >&2; status=1; }
    return "$status"
}

# Installs the programs that the named test needs beyond `make setup-test`.
install_for() {
    local tools=xtask/setup/tools.sh
    case "$1" in
        *helm_3*) $tools helm-3 ;;
        *" chart::upstream::"*) $tools etcd-3.6 kubernetes-server kubelet kube-proxy coredns ;;
        *" clients::kubectl_"*) $tools kubectl-1.{36,37} kustomize ;;
        *" clients::the_client_libraries"*) $tools {go,python,javascript}-clients ;;
        *" websockets::"*) $tools kubelet kube-apiserver ;;
        *" flags::access::upstream::"*) $tools etcd-3.6 kube-apiserver ;;
        *" clouds::aws::"*) $tools aws-cloud-controller-manager moto ;;
        *" clouds::"*::*) $tools fakecloud kubelet ;;
        *" clients::keycloak::"*) $tools keycloak ;;
        *" clients::test_clusters::kube_api_test_"*) $tools kube-api-test kube-apiserver ;;
        *" clients::test_clusters::"*) $tools python-clients gatekeeper-chart ;;
        *" clients::spark::"*) $tools spark ;;
        *" why::examples::every_"*) xtask/setup/packages.sh advice capture ;;
        *" console::k9s_"*) xtask/setup/packages.sh terminal; $tools k9s ;;
        *_seaweedfs*) $tools weed ;;
        *" storage::sidecars::"*) $tools csi-{sanity,attacher,resizer,provisioner,node-driver-registrar} ;;
        *buildah_and_ko*) xtask/setup/packages.sh builders; $tools ko ;;
        *" cri::crictl_"*) $tools crictl kubelet ;;
        *" storage::snapshots::upstreams_"*) $tools snapshot-{controller,manifests} ;;
        *" pod_lifecycle::"*) $tools kubelet-1.38 pod-printer ;;
        *" gvisor::"*_a_kubelet) xtask/setup/guest.sh; $tools runsc containerd-shim-runsc-v1 kubelet ;;
        *" gvisor::agent_sandbox::"*) $tools runsc agent-sandbox-{controller,manifests,tests,extension-tests} ;;
        *" gvisor::"*) $tools runsc ;;
        *" selinux::"*) xtask/setup/guest.sh ;;
        *" cpus::"*_numa_*) xtask/setup/guest.sh; $tools kubelet ;;
        *" cpus::oracle::"*) $tools cpu-oracle ;;
        *generic_device_plugin*) $tools generic-device-plugin{,-manifest} ;;
        *" images::kubelet::"* | *" kubelet::a_kubelet_"* | *_a_kubelet | *::the_kubelet_*) $tools kubelet ;;
        *" bgp::"*_frr_*) xtask/setup/frr.sh; $tools metallb-{controller,speaker,manifests} frr-k8s-{controller,metrics,reloader,status,statuscleaner} ;;
        *" bgp::"*) xtask/setup/packages.sh bgp; $tools metallb-{controller,speaker,manifests} ;;
        *" cni::cilium::"*) $tools cilium ;;
        *" cni::flannel::"*) $tools flanneld flannel-{manifest,plugin} kube-proxy coredns ;;
        *" nfs::"*::*) xtask/setup/guest.sh ;;
        *" guest::"*) xtask/setup/guest.sh ;;
        *" wireguard::"* | *::encryption::tests::device::*) xtask/setup/guest.sh; xtask/setup/packages.sh capture ;;
        *" vm::"*) xtask/setup/vm.sh; [ -n "${CORTEN_DIST:-}" ] || make package ;;
        *" ingress::tests::peers::"*) xtask/setup/packages.sh network; $tools oauth2-proxy ;;
        *" ingress::traefik::"*) $tools traefik ;;
        *" gateway::"*) $tools gateway-{conformance,echo} coredns ;;
        *" ecosystem::"*::*) xtask/setup/ecosystem.sh "$(cut -d: -f3 <<< "${1#* }")" ;;
        *" ecosystem::"*) xtask/setup/ecosystem.sh ;;
        *"::upstream envtest::"*) $tools etcd-3.6 kube-apiserver kubectl; xtask/setup/envtest.sh "$(sed 's/.*:://; s/_passes_.*//; s/_/-/g' <<< "$1")" ;;
        *"::upstream oracle::"*) $tools oracle cel-oracle ;;
        *"::upstream controllers::"*) $tools kube-apiserver kube-controller-manager ;;
        *"::upstream scheduler::"*) $tools kube-apiserver kube-scheduler scheduler-oracle ;;
        *"::upstream server::"* | *" upstream::"*) $tools kube-apiserver ;;
        *"::oracle::"*) $tools oracle-autoscaler ;;
    esac
}

# Prints a hash of the files that the long tests depend on, which is the same before and after they are committed.
sources_hash() (
    export GIT_INDEX_FILE="$CORTEN_CACHE/index-$$"
    trap 'rm -f "$GIT_INDEX_FILE"' EXIT
    git add --all -- "${source_paths[@]}"
    git write-tree | cut -c1-12
)

# usage: record_results RECORD; passes nextest's output on, and adds a row to the file RECORD for each test that ends.
record_results() {
    local line is_over="" pattern='^ +(PASS|LEAK|FAIL|TIMEOUT|SIG[A-Z]+) \[ *([0-9]+)[^]]*\] \([^)]*\) (.*)$'
    while IFS= read -r line; do
        printf '%s\n' "$line"
        # The summary repeats the failures, and a test that a signal has cut short has not failed.
        [[ ! "$line" =~ ^\ +(Summary\ \[|Cancelling\ due\ to) ]] || is_over=yes
        [[ -z "$is_over" && "$line" =~ $pattern ]] || continue
        local result=failed
        [[ "${BASH_REMATCH[1]}" != PASS && "${BASH_REMATCH[1]}" != LEAK ]] || result=passed
        printf '%s\t%s\t%s\t%s\n' "$(date -u +%F)" "${BASH_REMATCH[2]}" "$result" "${BASH_REMATCH[3]}" >> "$1"
    done
}

# usage: unpassed RECORD only|default|all FILTER; prints the matching tests that have not passed according to the file RECORD.
# It looks at the ignored tests, the others, or all.
unpassed() {
    local tests
    tests="$(nextest list --profile long --message-format oneline --run-ignored "$2" -E "$3")" || exit
    grep -vxFf <(awk -F '\t' '$3 == "passed" { print $4 }' "$1"; echo) <<< "$tests" || true
}

# usage: run_long RECORD only|default|all FILTER RUN_FLAGS...; runs the tests that `unpassed` prints, and records their results.
run_long() {
    local tests test rest="" status=0 rows
    tests="$(unpassed "$1" "$2" "($3) & test(/${ONLY:-.}/)")" || exit
    [ -n "$tests" ] || return 0
    has_run=yes
    while read -r -u 3 test; do
        install_for "$test"
        rest+="${rest:+ | }binary_id(=${test% *}) & test(=${test#* })"
    done 3<<< "$tests"
    step "running the tests"
    rows="$(wc -l < "$1")"
    leaves_nothing nextest run --profile long --run-ignored all --color never -E "$rest" "${@:4}" 2>&1 | record_results "$1" || status=$?
    # Failed tests give status 100, and leftovers 1. Any test that passed in this run may have left them, so none of those counts.
    if [ "$status" = 1 ] && [ -f "$1" ]; then sed -i "$((rows + 1)),\$s/\tpassed\t/\tleftovers\t/" "$1"; fi
    return "$status"
}

# Runs the long tests that have not passed on these sources. The record lies in the checkout, so another machine can continue.
test_long() {
    local record=docs/record/long-tests.tsv head
    head="# Written by \`make test-long\` for the sources $(sources_hash). The columns are the date, the seconds, the result and the test."
    [ "$(head -n 1 "$record" 2>/dev/null)" = "$head" ] || echo "$head" > "$record"
    # These have targets for speed that only hold on an idle machine, where their load also runs at full speed.
    local timed='binary(=cluster) & test(/^(crash|cuts|disk_faults|power)::/)'
    run_long "$record" only 'all()' --test-threads 6
    run_long "$record" all "$timed" --test-threads 1
    # In `make test-system` these use the host's crun, and only labs use the release's runc.
    CORTEN_TEST_RUNTIME="$CARGO_TARGET_DIR/debug/runc" run_long "$record" default 'binary(=containers)' --test-threads 6
    local left
    left="$(unpassed "$record" only 'all()' && unpassed "$record" all "$timed" && unpassed "$record" default 'binary(=containers)')"
    if [ -n "$left" ]; then
        echo "$(wc -l <<< "$left") long tests have yet to pass on these sources."
    else
        echo "# All long tests have passed on these sources, at $(git rev-parse --short=8 HEAD)." | tee -a "$record"
    fi
}

suite_filter() {
    case "$1" in
        '') echo 'binary(=e2e)' ;;
        upstream) echo 'binary(=upstream) - test(/^envtest::/) | test(/^(upstream|pod_lifecycle|websockets)::/) | test(/::(oracle|access::upstream)::/)' ;;
        controllers | envtest | scheduler) echo "binary(=upstream) & test(/^$1::/)" ;;
        kubelet) echo 'binary(=e2e) & test(/kubelet/)' ;;
        images | ingress) echo "test(/^$1::/)" ;;
        ecosystem) echo 'test(/(^|::)ecosystem::/)' ;;
        *) echo "binary(=e2e) & test(/(^|::)$1::/)" ;;
    esac
}

trap times EXIT
# nextest handles these signals and exits, which would only look like one failed test.
trap "exit 130" INT TERM
xtask/setup/tools.sh cargo-nextest
if [ "${1:-}" = long ] || [ "${1:-}" = suite ]; then
    # Some tests read Go modules.
    . xtask/setup/go.sh
    step "building the tests"
    nextest run --no-run
fi
case "${1:-}" in
    unit | cluster | system)
        . xtask/stages.sh
        run_stages "$@" ;;
    suite)
        has_run=""
        run_long /dev/null all "$(suite_filter "${2:-}")" --no-capture
        [ -n "$has_run" ] || { echo "no test matches" >&2; exit 2; } ;;
    long) test_long ;;
    *) echo "usage: test.sh unit|cluster|system... | long | suite NAME" >&2; exit 2 ;;
esac
