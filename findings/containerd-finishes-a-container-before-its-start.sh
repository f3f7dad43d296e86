#!/usr/bin/env bash
# containerd 1.6.20 reports through CRI that a short container finished before it started.
#
# So a duration from `startedAt` and `finishedAt` can be negative. This runs `true` 30 times and reads both with crictl 1.34.0.
# Run it as root on Debian 12, with Go and jq.
#
# Guess before the run: a container's finish is never before its start.
# Seen: "29 of 30 finished before they started", on two busy cores. The count varies.
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --pid --fork --mount-proc "$0"
work="$(mktemp -d)"
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'containerd=1.6.20~*' 'runc=1.1.5+*' 'busybox-static=1:1.35.*'
for package in *.deb; do dpkg-deb -x "$package" .; done
go mod init example.org/finding 2> /dev/null
go get sigs.k8s.io/cri-tools/cmd/crictl@v1.34.0
CGO_ENABLED=0 go build -trimpath -o usr/bin/ sigs.k8s.io/cri-tools/cmd/crictl
PATH="$work/usr/bin:$work/usr/sbin:$PATH"
mount -t tmpfs none /run
cat > config.toml <<END
version = 2
root = '$work/root'
disabled_plugins = ['io.containerd.internal.v1.opt']
[plugins.'io.containerd.grpc.v1.cri']
sandbox_image = 'example.org/box:1'
restrict_oom_score_adj = true
disable_apparmor = true
cni.conf_dir = '$work/cni'
END
containerd --config config.toml &> containerd.log &
cri() { crictl --config /dev/null --timeout 60s -r unix:///run/containerd/containerd.sock "$@"; }
soon() { for _ in $(seq 300); do "$@" &> /dev/null && return; sleep 0.1; done; "$@"; }
soon cri pods
tar -cf layer bin/busybox
jq -n --arg architecture "$(dpkg --print-architecture)" --arg id "sha256:$(sha256sum layer | cut -c-64)" \
    '{os: "linux", $architecture, config: {Cmd: ["/bin/busybox", "sleep", "600"]}, rootfs: {type: "layers", diff_ids: [$id]}}' > config.json
echo '[{"Config": "config.json", "RepoTags": ["example.org/box:1"], "Layers": ["layer"]}]' > manifest.json
tar -c manifest.json config.json layer | ctr -n k8s.io images import - > /dev/null
soon cri inspecti example.org/box:1
jq -n '{metadata: {name: "p", namespace: "n", uid: "u"}, linux: {cgroup_parent: "/", security_context: {namespace_options: {network: 2}}}}' > pod.json
pod="$(cri runp pod.json)" early=0
has_exited() { cri inspect "$id" | tee status.json | jq -e '.status.state == "CONTAINER_EXITED"'; }
nanoseconds() { date -d "$(jq -r ".status.$1" status.json)" +%s%N; }
for run in $(seq 30); do
    jq -n --arg name "c$run" '{metadata: {$name}, image: {image: "example.org/box:1"}, command: ["/bin/busybox", "true"]}' > container.json
    id="$(cri create "$pod" container.json pod.json)"
    cri start "$id" > /dev/null
    soon has_exited
    [ "$(nanoseconds finishedAt)" -ge "$(nanoseconds startedAt)" ] || early=$((early + 1))
done
cri rmp -f "$pod" > /dev/null
echo "$early of 30 finished before they started"
[ "$early" -gt 0 ] || { echo "this has changed" >&2; exit 1; }
