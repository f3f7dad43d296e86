#!/bin/sh
# The command of the containers that are compared. The test controls it through files in /control, which is a hostPath.
#   NAME.commands   a FIFO from which the container reads lines of shell code, such as `exit 1`
#   NAME.PROBE      exists while the probe shall succeed; HTTP probes fetch it, and exec probes test it
#   journal         a line for each start, hook and SIGTERM
cd /control || exit
trap 'echo "$NAME SIGTERM" >> journal; eval "${ON_TERM:-exit 0}"' TERM
echo "$NAME start" >> journal
echo "run $(grep -c "$NAME start" journal)"
# A liveness probe that the test made fail succeeds again in the next run.
: > "$NAME.liveness"
httpd -p "$PORT" -h /control
exec 3<> "$NAME.commands"
while :; do
    read -r line <&3 && eval "$line"
done
