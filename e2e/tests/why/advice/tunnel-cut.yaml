# The link of a node behind NAT has dropped out.
#
# in memory: apiserver
# ask: node/edge
# cause: TunnelCut
# severity: Expected
# shows: TunnelCut
# shows: 10.0.0.3:6443
apiVersion: v1
kind: Node
metadata:
  name: edge
  annotations:
    corten.dev/tunnel-problem: "the tunnel to the API server at 10.0.0.3:6443 was cut, which ended 1 log, exec or port-forward session(s): nothing has arrived for 20 s"
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Event
metadata: {name: edge, namespace: default}
involvedObject: {apiVersion: v1, kind: Node, name: edge, uid: edge}
type: Warning
reason: TunnelCut
message: "the tunnel to the API server at 10.0.0.3:6443 was cut, which ended 1 log, exec or port-forward session(s): nothing has arrived for 20 s"
