# A host's firewall drops the packets for WireGuard's port.
#
# in memory: apiserver
# before: nft 'add table inet office; add chain inet office input { type filter hook input priority 0; }; add rule inet office input udp dport 8471 drop'
# ask: node/h2
# cause: WireGuardUnreachable
# shows: table inet office
# shows: udp dport 8471 drop
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Node
metadata:
  name: h2
  annotations:
    corten.dev/wireguard-problems: '[{"node": "h1", "cause": "NoHandshake"}]'
status:
  conditions:
  - {type: Ready, status: "True"}
