# The host has no time synchronization.
#
# in memory: apiserver
# after: kubectl annotate node h1 corten.dev/host-health="$(jq -nc '{reportedAt: now | todate, problems: [{kind: "ClockWrong", message: "the clock is 45s ahead"}]}')"
# ask: node/h1
# cause: HostClockWrong
# shows: CLOCK
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
