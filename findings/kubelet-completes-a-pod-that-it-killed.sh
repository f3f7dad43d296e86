#!/usr/bin/env bash
# Kubelet 1.34.3 gives the phase Succeeded to an OnFailure pod whose container never passed its liveness probe.
#
# The container exits with 0 on SIGTERM, as a program with a graceful shutdown does. The kubelet restarts it while it can do so
# at once. When a back-off delays the restart, it forgets that it was the one who stopped the container, and sees only the 0.
# A Job would count that pod as done. Run this as root on Debian 12, with micromamba, curl and jq.
#
# Guess before the run, from the kubelet's source: Succeeded, after two restarts. The documentation says that it is restarted.
# Seen: "Succeeded after 2 restarts".
set -euo pipefail
if [ $$ != 1 ]; then
    work="$(mktemp -d)"
    export CGROUP="finding-$$"
    trap 'rm -rf --one-file-system "$work"; find /sys/fs/cgroup -depth -type d -path "*/$CGROUP*" -delete' EXIT
    script="$(realpath "$0")"
    cd "$work"
    micromamba create -q -y -p "$work/node" -c conda-forge kubernetes-node=1.34.3 > /dev/null
    apt-get -qq -o APT::Sandbox::User=root download 'containerd=1.6.20~*' 'runc=1.1.5+*' 'busybox-static=1:1.35.*'
    for package in *.deb; do dpkg-deb -x "$package" .; done
    PATH="$work/node/bin:$work/usr/bin:$work/usr/sbin:$PATH" unshare --mount --net --pid --fork --mount-proc "$script"
    exit
fi
ip link set lo up
mkdir pods state
mount --bind state /var/lib
for directory in /run /var/log; do mount -t tmpfs none "$directory"; done
# The kubelet would set these for the whole machine.
for key in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops} kernel/keys/root_max{keys,bytes}; do
    cp "/proc/sys/$key" /run/
    mount --bind "/run/${key##*/}" "/proc/sys/$key"
done
for tree in $(findmnt -nl -t cgroup,cgroup2 -o TARGET); do mkdir "$tree/$CGROUP"; done
soon() { for _ in $(seq 120); do "$@" &> /dev/null && return; sleep 1; done; "$@"; }
printf '%s\n' 'version = 2' "disabled_plugins = ['io.containerd.internal.v1.opt']" "[plugins.'io.containerd.grpc.v1.cri']" \
    "sandbox_image = 'example.org/box:1'" 'restrict_oom_score_adj = true' 'disable_apparmor = true' "cni.conf_dir = '/run/cni'" > config.toml
containerd --config config.toml &> containerd.log &
tar -cf layer bin/busybox
jq -n --arg architecture "$(dpkg --print-architecture)" --arg id "sha256:$(sha256sum layer | cut -c-64)" \
    '{os: "linux", $architecture, config: {Cmd: ["/bin/busybox", "sleep", "600"]}, rootfs: {type: "layers", diff_ids: [$id]}}' > config.json
echo '[{"Config": "config.json", "RepoTags": ["example.org/box:1"], "Layers": ["layer"]}]' > manifest.json
tar -cf image.tar manifest.json config.json layer
soon ctr -n k8s.io images import image.tar
cat > pods/work.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: work}
spec:
  hostNetwork: true
  restartPolicy: OnFailure
  containers:
  - name: work
    image: example.org/box:1
    command: [/bin/busybox, sh, -c, "trap 'exit 0' TERM; /bin/busybox sleep 600 & wait; exit 1"]
    livenessProbe: {exec: {command: [/bin/busybox, "false"]}, periodSeconds: 1}
END
kubelet --pod-manifest-path pods --cgroup-root "/$CGROUP" --fail-swap-on=false --oom-score-adj 0 --make-iptables-util-chains=false \
    --eviction-hard 'memory.available<1Mi' --image-gc-high-threshold 100 &> kubelet.log &
outcome() {
    curl -fsS --noproxy '*' http://127.0.0.1:10255/pods |
        jq -er '.items[0].status | select(.phase == "Succeeded") | "\(.phase) after \(.containerStatuses[0].restartCount) restarts"'
}
soon outcome || { echo "this has changed" >&2; exit 1; }
outcome
