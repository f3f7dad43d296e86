#!/usr/bin/env bash
# gVisor's runsc of 2026-02-24 cannot run a bundle with a writable root that is named by a relative path. runc can.
#
# The error names the root file system, which exists, and not the bundle's path. Run this as root on Debian 12, with Go.
#
# Guess before the run: `--bundle .` means the same as the directory's absolute path.
# Seen: `failed to create filestore file inside "rootfs": no such file or directory` with `.`, and `ran` with the absolute path.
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
{"ociVersion": "1.0.2", "root": {"path": "rootfs"}, "mounts": [{"type": "proc", "source": "proc", "destination": "/proc"}],
 "process": {"args": ["/busybox", "echo", "ran"], "cwd": "/", "user": {"uid": 0, "gid": 0}},
 "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}]}}
END
run_in_gvisor() { ../runsc --root "$work/state" --network none --ignore-cgroups run --bundle "$1" finding 2>&1 || true; }
of_runc="$(../usr/sbin/runc --root "$work/runc-state" run --bundle . finding)"
absolute="$(run_in_gvisor "$PWD")"
relative="$(run_in_gvisor .)"
printf 'runc, relative: %s\nrunsc, absolute: %s\nrunsc, relative: %s\n' "$of_runc" "$absolute" "$relative"
[[ "$of_runc $absolute" = "ran ran" && "$relative" = *'filestore file inside "rootfs"'* ]] || { echo "this has changed" >&2; exit 1; }
