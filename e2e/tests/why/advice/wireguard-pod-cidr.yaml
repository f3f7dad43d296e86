# Two Nodes have overlapping pod CIDRs.
#
# in memory: apiserver
# ask: node/h2
# cause: PodCIDRRefused
# shows: h1     [10.42.0.0/24]
# shows: h2     [10.42.0.0/25]
apiVersion: v1
kind: Node
metadata:
  name: h1
  annotations:
    corten.dev/wireguard-problems: '[{"node": "h2", "cause": "PodCidrRefused"}]'
spec:
  podCIDRs: [10.42.0.0/24]
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Node
metadata: {name: h2}
spec:
  podCIDRs: [10.42.0.0/25]
status:
  conditions:
  - {type: Ready, status: "True"}
