#!/usr/bin/env bash
# Builds the disk, kernel and SSH key of the labs' guests (e2e/src/guest.rs) in the cache's `guest`: Debian 13 without systemd.
. "$(dirname "$0")/env.sh"
"$CORTEN_ROOT/xtask/setup/packages.sh" vm-amd64
packages=(linux-image-cloud-amd64 initramfs-tools zstd kmod busybox-static openssh-server
    conntrack curl e2fsprogs iproute2 libseccomp2 libstdc++6 nftables procps
    iperf3 iputils-ping nfs-common nfs-kernel-server socat tcpdump wireguard-tools
    containerd containernetworking-plugins iptables selinux-policy-default policycoreutils)

build_guest() {
    rm -rf --one-file-system "$CORTEN_CACHE/guest"
    mkdir -p "$CORTEN_CACHE/guest/files"
    cd "$CORTEN_CACHE/guest"
    ssh-keygen -q -t ed25519 -N '' -C test -f key
    write() { install -D -m "${2:-644}" /dev/stdin "files/$1"; }
    write root/.ssh/authorized_keys < key.pub
    printf '%s\n' MODULES=list COMPRESS=zstd | write etc/initramfs-tools/conf.d/small
    printf '%s\n' virtio_pci virtio_blk virtio_net ext4 | write usr/share/initramfs-tools/modules.d/virtio
    # The second disk is made anew for each lab, and has the script that starts the guest.
    printf '%s\n' '#!/bin/sh' 'mount -o ro /dev/vdb /mnt && exec /mnt/init.sh' | write usr/sbin/guest-init 755
    mmdebstrap --quiet --variant=minbase --architectures=amd64 --include="${packages[*]}" --setup-hook='sync-in files /' \
        --chrooted-customize-hook='setfiles -m -F -e /proc -e /sys -e /dev /etc/selinux/default/contexts/files/file_contexts /' trixie root
    cp root/boot/vmlinuz-* kernel
    cp root/boot/initrd.img-* initrd
    mkfs.ext4 -q -d root disk 12G
    rm -rf --one-file-system root files
}
install_once "$CORTEN_CACHE/guest" "$(sha256sum < "$0")" build_guest
