# shellcheck shell=bash
# The functions that the scripts of the WireGuard suite have on a host. They start few programs, which is slow in a guest.
marker=in-the-clear
state="$CORTEN_ROOT/run"

# Runs a command in the network namespace of the host's only pod.
pod() {
    local namespaces=("$CORTEN_ROOT"/run/corten/node/pods/*/net)
    nsenter --net="${namespaces[0]}" "$@"
}

# Runs a command in the background, where it outlasts the script.
detach() { "$@" </dev/null >/dev/null 2>&1 & }

# usage: stream NAME ADDRESS PORT; sends the marker over one TCP connection again and again, and waits for each echo. The
# file stream-NAME has the number of echoes so far, or says that the connection has ended.
stream() {
    local count=0 reply
    trap '' PIPE
    exec 3<>"/dev/tcp/$2/$3" 4<> <(:)
    while echo "$marker $1" >&3 && read -r reply <&3 && [ "$reply" = "$marker $1" ]; do
        echo "$((++count))" >"$state/stream-$1"
        read -r -t 0.5 -u 4 || :
    done
    echo ended >"$state/stream-$1"
}

# usage: flood ADDRESS...; sends the marker in UDP datagrams to the addresses, whether or not they arrive.
flood() {
    local address
    exec 4<> <(:)
    while :; do
        for address in "$@"; do echo "$marker" >"/dev/udp/$address/9000" || :; done
        read -r -t 0.2 -u 4 || :
    done
}

export marker state
export -f stream flood
