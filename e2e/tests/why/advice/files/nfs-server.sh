#!/bin/sh
# Starts an NFS server that has only version 3, and exports /media to its own subnet. It has the address 198.51.100.N+1 in a
# network namespace of its own, and ends with the example's test cluster.
# usage: nfs-server.sh N; N is an even number that no other example uses.
set -eu
if [ "${2:-}" != inside ]; then
    unshare --net --mount --pid --fork --kill-child "$0" "$1" inside > nfs.log 2>&1 &
    server=$!
    until [ -e nfs.started ]; do kill -0 "$server"; sleep 0.1; done
    ip link add "nfs$1" up type veth peer name eth0 netns "$server"
    ip address add "198.51.100.$1/31" dev "nfs$1"
    until rpcinfo -T tcp "198.51.100.$(($1 + 1))" mountd 3; do kill -0 "$server"; sleep 0.2; done
    exit
fi
touch nfs.started
until ip link set eth0 up; do sleep 0.1; done
ip link set lo up
ip address add "198.51.100.$(($1 + 1))/31" dev eth0
mount -t tmpfs none /run
mount -t tmpfs none /var/lib/nfs
mkdir /run/rpcbind
cat > ganesha.conf <<END
NFS_CORE_PARAM { Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; }
EXPORT {
    Export_Id = 1; Path = /media; Protocols = 3; FSAL { Name = MEM; }
    CLIENT { Clients = 198.51.100.0/24; Access_Type = RW; }
}
END
rpcbind
ganesha.nfsd -F -f "$PWD/ganesha.conf" -L STDERR -p /run/ganesha.pid &
while [ -e "$(cat memory)" ] && kill -0 $!; do sleep 1; done
