#!/usr/bin/env bash
# Runs upstream's kubelet with containerd in the current directory, until stdin closes. Static pods go into `manifests`.
# Both get mount and PID namespaces of their own, so nothing of the host is changed and nothing outlives the script.
# On a lab's host that has run `corten join --kubelet`, the current directory is below its root, and the kubelet is its worker.
# usage: [KUBELET=PROGRAM] run.sh SANDBOX_IMAGE KUBELET_FLAG...
set -euo pipefail
if [ $$ != 1 ]; then
    export CGROUP="corten-kubelet-$$"
    # What other tests unmount must not stay mounted in here.
    unshare --mount --propagation slave --pid --fork --kill-child --mount-proc "$0" "$@" || true
    find /sys/fs/cgroup -ignore_readdir_race -depth -type d \( -name "$CGROUP" -o -path "*/$CGROUP/*" \) -delete
    exit
fi
mkdir -p manifests kubelet log lib cni conf.d
joined="${CORTEN_ROOT:-}/etc/corten/kubelet/flags.env"
if [ -e "$joined" ]; then
    # shellcheck disable=SC1090
    . "$joined"
    read -ra flags <<< "$KUBELET_FLAGS"
    cni="$CORTEN_ROOT/etc/cni/net.d" registries="$CORTEN_ROOT/registries"
    mount --mkdir --bind "$CORTEN_ROOT" "lib/${CORTEN_ROOT#/var/lib/}"
else
    flags=(--config kubelet.yaml --root-dir "$PWD/kubelet") cni="$PWD/cni" registries=""
    cat > cni/bridge.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.245.0.0/24"}}]}
END
    cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: $PWD/manifests
makeIPTablesUtilChains: false
enableServer: false
healthzPort: 0
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
END
fi
mount -t tmpfs none /run
mount --bind log /var/log
mount --rbind lib /var/lib
mount --make-rshared /
# The kubelet writes these, and they hold for the whole kernel.
for key in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops} kernel/keys/root_max{keys,bytes}; do
    cat "/proc/sys/$key" > "/run/${key##*/}"
    mount --bind "/run/${key##*/}" "/proc/sys/$key"
done
for tree in $(findmnt -nl -t cgroup,cgroup2 -o TARGET); do mkdir -p "$tree/$CGROUP"; done
cat > containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$cni" }
registry = { config_path = "$registries" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runsc]
runtime_type = "io.containerd.runsc.v1"
END
cat > conf.d/shared-machine.conf <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupRoot: /$CGROUP
failSwapOn: false
oomScoreAdj: 0
registryPullQPS: 0
failCgroupV1: false
imageGCHighThresholdPercent: 100
# The kubelet merges this with its defaults, which evict pods from a disk that has 15% free.
evictionHard: {memory.available: 1Mi, nodefs.available: 1Mi, imagefs.available: 1Mi}
END
containerd --config containerd.toml &> containerd.log &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.1; done
# Device health is on by default only from 1.36.
"${KUBELET:-kubelet}" "${flags[@]}" --config-dir conf.d --feature-gates ResourceHealthStatus=true "${@:2}" &> kubelet.log &
cat > /dev/null
