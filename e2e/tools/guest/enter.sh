#!/usr/bin/env bash
# Runs a command in a lab's guest (e2e/src/guest.rs) over SSH, with its standard streams, its exit status and the variables CORTEN_*.
# It is started in the network namespace of the lab's host, where QEMU forwards port 22 to the guest.
# usage: CORTEN_ROOT=HOST_DIRECTORY enter.sh PROGRAM ARGUMENT...
variables=()
for name in "${!CORTEN_@}"; do variables+=("$name=${!name}"); done
options=(BatchMode=yes StrictHostKeyChecking=no UserKnownHostsFile=/dev/null LogLevel=error ConnectTimeout=20
    ControlMaster=auto ControlPath=ssh ControlPersist=yes KexAlgorithms=curve25519-sha256)
cd "$CORTEN_ROOT/guest" || exit 255
exec ssh -F none "${options[@]/#/-o}" -i key root@127.0.0.1 "exec env $(printf '%q ' "${variables[@]}" "$@")"
