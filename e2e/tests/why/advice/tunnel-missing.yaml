# A firewall keeps a node from one of the API servers.
#
# in memory: apiserver
# ask: node/edge
# cause: TunnelMissing
# shows: TunnelMissing
# shows: 10.0.0.3:6443
apiVersion: v1
kind: Node
metadata:
  name: edge
  annotations:
    corten.dev/tunnel-problem: "the node agent has tunnels to only 2 of 3 API servers: 10.0.0.3:6443: no answer in time"
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Event
metadata: {name: edge, namespace: default}
involvedObject: {apiVersion: v1, kind: Node, name: edge, uid: edge}
type: Warning
reason: TunnelMissing
message: "the node agent has tunnels to only 2 of 3 API servers: 10.0.0.3:6443: no answer in time"
