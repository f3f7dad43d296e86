# The scheduler profile spreads pods over zones, and the node has only a label for its rack.
#
# in memory: apiserver
# ask: pod/web
# cause: MissingTopologyLabel
# says: defaultConstraints
# shows: rack=r1
apiVersion: v1
kind: Node
metadata: {name: h1, labels: {rack: r1}}
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: web
    image: corten/demo:1
status:
  conditions:
  - type: PodScheduled
    status: "False"
    reason: Unschedulable
    message: "0/1 nodes are available. Node by node: h1 (lacks the spread constraint's label)."
