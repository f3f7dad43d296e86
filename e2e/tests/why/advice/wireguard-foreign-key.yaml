# Somebody has copied the WireGuard key of one node to another.
#
# in memory: apiserver
# after: kubectl annotate node/h2 --field-manager copy-script corten.dev/wireguard='{"publicKey": "AAAA", "port": 8471, "phase": "Enforcing"}'
# ask: node/h2
# cause: WireGuardKeyForeign
# shows: f:corten.dev/wireguard:
# shows: manager: copy-script
apiVersion: v1
kind: Node
metadata:
  name: h1
  annotations:
    corten.dev/wireguard-problems: '[{"node": "h2", "cause": "ForeignKey"}]'
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: "True"}
