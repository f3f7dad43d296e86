#!/usr/bin/env bash
# Builds the disks, kernel and SSH key of the tests' virtual machines in the cache's `vm-ARCH`: Debian 13 as people install it.
. "$(dirname "$0")/env.sh"
arch="${ARCH:-amd64}"
"$CORTEN_ROOT/xtask/setup/packages.sh" "vm-$arch"
vm="$CORTEN_CACHE/vm-$arch"
stamp="$(sha256sum < "$0")"
[ "$(cat "$vm/stamp" 2>/dev/null)" = "$stamp" ] && exit
step "building the virtual machines' disks"
rm -rf --one-file-system "$vm"
mkdir -p "$vm/files"
cd "$vm"
ssh-keygen -q -t ed25519 -N '' -C test -f key
write() { install -D -m 644 /dev/stdin "files/$1"; }
write root/.ssh/authorized_keys < key.pub
printf '%s\n' MODULES=list COMPRESS=zstd | write etc/initramfs-tools/conf.d/small
printf '%s\n' virtio_pci virtio_blk ext4 | write usr/share/initramfs-tools/modules.d/virtio
printf '%s\n' '/dev/vda / ext4 defaults 0 1' '/dev/vdb none swap x-systemd.makefs 0 0' | write etc/fstab
# eth0 is the test's way in. eth1 joins the machines, and has their default route.
printf '%s\n' '[Match]' Name=eth0 '[Network]' Address=10.0.2.15/24 IPv6AcceptRA=no | write etc/systemd/network/eth0.network
for n in {1..9}; do
    printf '%s\n' '[Match]' "MACAddress=02:00:00:00:09:0$n" '[Network]' "Address=192.168.9.$n/24" \
        Gateway=192.168.9.254 DNS=192.168.9.254 IPv6AcceptRA=no | write "etc/systemd/network/vm$n.network"
done
# The addresses are set above, and new SSH host keys take long to make in an emulator.
printf '%s\n' 'network: {config: disabled}' 'ssh_deletekeys: false' | write etc/cloud/cloud.cfg.d/90-test.cfg
packages=(initramfs-tools zstd systemd-sysv systemd-resolved dbus udev apparmor openssh-server curl procps
    busybox-static nftables conntrack iproute2 e2fsprogs ca-certificates)
firewalls=()
if [ "$arch" = amd64 ]; then
    packages+=(linux-image-amd64)
    firewalls=(ufw firewalld docker.io)
else
    # Pages of 16 KiB show where a program takes 4 KiB for granted.
    packages+=(linux-image-arm64-16k)
fi
# The packages' scripts run in an emulator. Without systemd, nothing has told the kernel about it.
if ! arch-test "$arch" >/dev/null; then
    mountpoint -q /proc/sys/fs/binfmt_misc || mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    cpu="${arch/arm64/aarch64}"
    cat "/usr/lib/binfmt.d/qemu-${cpu/amd64/x86_64}.conf" > /proc/sys/fs/binfmt_misc/register
    trap 'echo -1 > "/proc/sys/fs/binfmt_misc/qemu-${cpu/amd64/x86_64}"' EXIT
fi
# usage: make_disk FILE PACKAGE...
make_disk() {
    mmdebstrap --quiet --variant=minbase --architectures="$arch" --include="${packages[*]} ${*:2}" \
        --setup-hook='sync-in files /' trixie root
    rm -f root/etc/hostname
    # As in a cloud image, each machine makes its own ID at its first boot.
    : > root/etc/machine-id
    ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
    chroot root systemctl --quiet enable systemd-networkd
    for unit in apt-daily.timer apt-daily-upgrade.timer {firewalld,docker,containerd}.service docker.socket; do
        [ ! -e "root/usr/lib/systemd/system/$unit" ] || chroot root systemctl --quiet disable "$unit"
    done
    cp root/boot/vmlinuz-* kernel
    cp root/boot/initrd.img-* initrd
    mkfs.ext4 -q -d root "$1" 12G
    rm -rf --one-file-system root
}
# What an ordinary user needs for `corten up --rootless`. A desktop installation has the last two.
rootless=(uidmap passt dbus-user-session libpam-systemd)
make_disk disk "${firewalls[@]}" "${rootless[@]}"
# Debian's cloud-init cannot be installed beside firewalld.
make_disk cloud-disk cloud-init
rm -r files
echo "$stamp" > stamp
