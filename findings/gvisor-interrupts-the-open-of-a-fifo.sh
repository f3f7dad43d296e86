#!/usr/bin/env bash
# In gVisor of 2026-02-24, a process that waits in `open` of a FIFO gets EINTR when its sandbox is paused and resumed. With runc it goes on waiting.
#
# The process gets no signal. We met this when another container of the same sandbox was deleted. Run this as root on Debian 12, with Go.
#
# Guess before the run: a pause is invisible to the paused process.
# Seen: "cat: can't open '/dev/fifo': Interrupted system call" in gVisor, and "still waits" with runc.
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
apt-get -qq -o APT::Sandbox::User=root download 'runc=1.1.5+*' 'busybox-static=1:1.35.*'
for package in *.deb; do dpkg-deb -x "$package" .; done
go mod init example.org/finding 2> /dev/null
go get gvisor.dev/gvisor/runsc@v0.0.0-20260224225140-573d5e7127a8 2> /dev/null
CGO_ENABLED=0 go build -trimpath -o runsc gvisor.dev/gvisor/runsc
mkdir -p bundle/rootfs
cp bin/busybox bundle/rootfs/
cd bundle
cat > config.json <<END
{"ociVersion": "1.0.2", "root": {"path": "rootfs"},
 "mounts": [{"type": "proc", "source": "proc", "destination": "/proc"}, {"type": "tmpfs", "source": "tmpfs", "destination": "/dev"}],
 "process": {"cwd": "/", "user": {"uid": 0, "gid": 0}, "args": ["/busybox", "sh", "-c",
   "/busybox mkfifo /dev/fifo; /busybox cat /dev/fifo & /busybox sleep 8; kill \$! 2> /dev/null && echo still waits"]},
 "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}]}}
END
# usage: with_a_pause RUNTIME...; prints the container's output.
with_a_pause() {
    "$@" run --bundle "$PWD" finding 2>&1 < /dev/null &
    sleep 4
    "$@" pause finding
    "$@" resume finding
    wait
}
of_runc="$(with_a_pause ../usr/sbin/runc --root "$work/runc-state")"
of_gvisor="$(with_a_pause ../runsc --root "$work/state" --network none --ignore-cgroups)"
printf 'runc: %s\nrunsc: %s\n' "$of_runc" "$of_gvisor"
[[ "$of_runc" = "still waits" && "$of_gvisor" = *"Interrupted system call"* ]] || { echo "this has changed" >&2; exit 1; }
