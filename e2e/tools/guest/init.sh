#!/bin/bash
# Process 1 of a lab's guest (e2e/src/guest.rs). It does what systemd would do for a node, and starts the SSH server.
# The disk with this script is mounted at /mnt. Its file `settings` has the variables that are used here.
set -eu
export PATH=/usr/sbin:/usr/bin
host_name="" host_directory="" programs_directory="" addresses=() gateways=()
# shellcheck source=/dev/null
. /mnt/settings

# The initramfs has mounted /dev, /proc, /sys and /run. Its /run allows no programs.
mount -t tmpfs none /run
mount -t cgroup2 none /sys/fs/cgroup
echo +cpu +cpuset +hugetlb +memory +pids > /sys/fs/cgroup/cgroup.subtree_control
mkdir -p /dev/shm /run/sshd /run/lock
mount -t tmpfs none /dev/shm
ln -sfn /proc/self/fd /dev/fd
# Opening one of these devices loads its module.
mkdir -p /dev/net
mknod /dev/net/tun c 10 200
mknod /dev/loop-control c 10 237
mount --make-rshared /
hostname "$host_name"
printf '127.0.0.1 localhost %s\n::1 localhost\n' "$host_name" > /etc/hosts
: > /etc/resolv.conf

# Corten's program has the same path as outside of the guest.
mkdir -p "$programs_directory"
mount --bind /mnt/programs "$programs_directory"
if [ ! -d "$host_directory" ]; then
    mkdir -p "$host_directory"
    cp -a /mnt/host/. "$host_directory"
    tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
    sync
fi
# A host's directory stands for its root, so its `run` must be empty after a boot.
mkdir -p "$host_directory/run"
mount -t tmpfs none "$host_directory/run"

# eth0 is only the test's way in. eth1 gets the name, addresses and routes that the lab's host had.
ip link set lo up
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
ip link set eth1 name u0 up
sysctl -qw net.ipv6.conf.u0.accept_dad=0 net.ipv4.ip_forward=1
for address in "${addresses[@]}"; do ip address add "$address" dev u0; done
for gateway in "${gateways[@]}"; do ip route add default via "$gateway"; done

in_domain=()
if grep -q security=selinux /proc/cmdline; then
    load_policy -i
    restorecon -RF /dev /run /etc/hosts /etc/resolv.conf /etc/machine-id /var/lib
    in_domain=(runcon system_u:system_r:sshd_t:s0-s0:c0.c1023)
fi
"${in_domain[@]}" /usr/sbin/sshd -o UsePAM=no -o MaxSessions=100
# While it waits, the shell also reaps the processes that have lost their parent.
while :; do
    sleep 1d &
    wait $! || :
done
