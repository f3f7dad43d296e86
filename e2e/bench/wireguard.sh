#!/usr/bin/env bash
# Measures TCP between two pods over Corten's WireGuard, beside a WireGuard link that it sets up by hand between the same two
# hosts, in turns. Each host needs a running pod, iperf3 and wireguard-tools, and the cluster must have encryption on.
# `make e2e SUITE=wireguard` runs it on two emulated hosts.
# usage: wireguard.sh FIRST SECOND; each is a command that runs its arguments as root on one host. TURNS and LENGTH (in
# seconds) set how long it measures.
set -euo pipefail
hosts=("$1" "$2") turns="${TURNS:-9}" length="${LENGTH:-4}"

# usage: on INDEX SCRIPT; in the script, `pod COMMAND` runs a command in the network of the host's first pod.
on() {
    # shellcheck disable=SC2016
    local functions='pod() { local all=("${CORTEN_ROOT:-}"/run/corten/node/pods/*/net); nsenter --net="${all[0]}" "$@"; }'
    ${hosts[$1]} bash -es <<<"$functions"$'\n'"$2"
}

clean_up() {
    on 1 'cat /run/by-hand-*.pid | tr "\0" " " | xargs kill' || :
    for index in 0 1; do on "$index" 'ip link delete by-hand; rm -f /run/by-hand-*' || :; done
}
trap clean_up EXIT

keys=()
for index in 0 1; do keys+=("$(on "$index" '(umask 077; wg genkey >/run/by-hand-key); wg pubkey </run/by-hand-key')"); done
pod_ip=$(on 1 'pod ip -o address show eth0 scope global' | awk -F '[ /]+' 'NR == 1 {print $4}')
for index in 0 1; do
    other=$((1 - index))
    # The link by hand has the MTU of Corten's device, and leads to the address at which that device reaches the other host.
    peer=$(on "$other" 'wg show corten-wg public-key')
    endpoint=$(on "$index" 'wg show corten-wg endpoints' | awk -v peer="$peer" '$1 == peer {print $2}')
    on "$index" "ip link add by-hand mtu \$(cat /sys/class/net/corten-wg/mtu) type wireguard
        wg set by-hand private-key /run/by-hand-key listen-port 51820 \
            peer ${keys[$other]} endpoint ${endpoint%:*}:51820 allowed-ips 198.18.0.$((other + 1))/32
        ip address add 198.18.0.$((index + 1))/24 dev by-hand
        ip link set by-hand up"
done
tunnel_ip=$(on 1 'ip -o address show corten-wg scope global' | awk -F '[ /]+' 'NR == 1 {print $4}')
on 1 'iperf3 -s -D -I /run/by-hand-host.pid; pod iperf3 -s -D -I /run/by-hand-pod.pid; sleep 2'

# usage: megabits PREFIX ADDRESS; prints the rate at which the second host receives.
megabits() { on 0 "$1 iperf3 -c $2 -t $length -f m" | awk '/receiver/ {print $7}'; }
# usage: summary COLUMN; prints the median and the range of that column of the turns.
summary() { cut -d ' ' -f "$1" <<<"$results" | sort -n | awk '{all[NR] = $1} END {print all[int((NR + 1) / 2)] " (" all[1] " to " all[NR] ")"}'; }

results=$(for _ in $(seq "$turns"); do
    echo "$(megabits "" 198.18.0.2) $(megabits pod "$pod_ip") $(megabits "" "$tunnel_ip")"
done | awk '{printf "%s %.2f %.2f\n", $0, $2 / $1, $3 / $1}')
echo "The median and the range of $turns turns of $length s:"
echo "by hand, host to host:  $(summary 1) Mbit/s"
echo "Corten, pod to pod:     $(summary 2) Mbit/s; share of the link by hand: $(summary 4)"
echo "Corten, host to host:   $(summary 3) Mbit/s; share of the link by hand: $(summary 5)"
