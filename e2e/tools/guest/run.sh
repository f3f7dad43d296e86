#!/usr/bin/env bash
# Runs one program as root in a new guest with Debian's kernel, prints its output, and exits with 0 if the program does.
# The guest has no network. xtask/setup/guest.sh builds its disk.
# usage: run.sh PROGRAM ARGUMENT...
set -euo pipefail
base="${CORTEN_CACHE:?run this through make}/guest" work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
mkdir "$work/files"
strip -o "$work/files/program" "$1"
cat >"$work/files/init.sh" <<INIT
#!/bin/bash
export PATH=/usr/sbin:/usr/bin
/mnt/program $(printf '%q ' "${@:2}")
echo "the program has exited with \$?"
busybox reboot -f
INIT
chmod +x "$work/files/init.sh"
mkfs.ext4 -q -O ^has_journal -d "$work/files" "$work/disk" 512M >/dev/null
setpriv --pdeathsig=KILL qemu-system-x86_64 -machine q35 -accel tcg -cpu Nehalem -m 1G -display none -nodefaults -no-reboot \
    -serial stdio -device virtio-rng-pci -kernel "$base/kernel" -initrd "$base/initrd" \
    -append 'root=/dev/vda rw init=/usr/sbin/guest-init console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests no_timer_check' \
    -drive "file=$base/disk,format=raw,if=virtio,snapshot=on" -drive "file=$work/disk,format=raw,if=virtio,readonly=on" \
    </dev/null | tee "$work/console"
grep -q 'the program has exited with 0' "$work/console"
