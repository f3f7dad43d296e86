#!/usr/bin/env bash
# Linux acknowledges a new IPv6 address with the flag `nodad` before it delivers packets for that address. Seen with kernel 7.3.
#
# For IPv4 the local route exists when the netlink request returns. For IPv6 the work queue of duplicate address detection adds it,
# also when that detection is switched off (addrconf_dad_start in net/ipv6/addrconf.c). A program that connects at once can lose.
#
# Guess: beside two busy loops, some of 2,000 IPv6 addresses have no local route right after the acknowledgement, and no IPv4 address lacks it.
# Seen: "ipv4=never ipv6=sometimes".
# Needs root and python3 with venv.
set -euo pipefail
work="$(mktemp -d)"
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
python3 -m venv "$work/env"
"$work/env/bin/pip" install -q --disable-pip-version-check pyroute2==0.7.12
cat > "$work/try.py" <<'PYTHON'
import socket

from pyroute2 import IPRoute
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_NODAD, ifaddrmsg

RTM_NEWADDR, REQUEST_ACK_CREATE = 20, 0x405
IPRoute().link("set", index=1, state="up")
netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)


def request(family, address, length):
    message = ifaddrmsg()
    message.update(family=family, prefixlen=length, flags=IFA_F_NODAD, index=1, attrs=[("IFA_LOCAL", address)])
    message["header"].update(type=RTM_NEWADDR, flags=REQUEST_ACK_CREATE)
    message.encode()
    return bytes(message.data)


def misses(family, addresses, length):
    receiver = socket.socket(family, socket.SOCK_DGRAM)
    receiver.bind(("", 0))
    receiver.settimeout(0.1)
    port = receiver.getsockname()[1]
    sender = socket.socket(family, socket.SOCK_DGRAM)
    for address in addresses:
        netlink.send(request(family, address, length))
        assert netlink.recv(4096)[16:20] == bytes(4), "the kernel refused the address"
        try:
            sender.sendto(b"?", (address, port))
            receiver.recv(1)
        except OSError:
            return "sometimes"
    return "never"


ipv4 = misses(socket.AF_INET, [f"10.{n // 250}.{n % 250}.1" for n in range(2000)], 32)
ipv6 = misses(socket.AF_INET6, [f"fd00::{n + 1}" for n in range(2000)], 128)
print(f"ipv4={ipv4} ipv6={ipv6}")
PYTHON
for _ in 1 2; do timeout 60 yes >/dev/null & done
got="$(unshare --net "$work/env/bin/python" "$work/try.py")"
echo "$(uname -r): $got"
[ "$got" = "ipv4=never ipv6=sometimes" ]
