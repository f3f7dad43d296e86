# The node with the pod's local volume was switched off.
#
# in memory: apiserver
# ask: pod/web
# cause: VolumeOnLostNode
# says: The data is only there
# shows: node-agent
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: Unknown}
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
    message: "0/2 nodes are available. Node by node: h1 (taint node.kubernetes.io/unreachable); h2 (volume node affinity)."
