# The pod has a restart rule that the old agent of the only node does not know.
#
# in memory: apiserver
# ask: pod/web
# cause: NodeLacksFeature
# says: RestartAllContainersOnContainerExits
# shows: v1.34.2
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  nodeInfo: {kubeletVersion: v1.34.2}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: web
    image: corten/demo:1
    restartPolicy: Never
    restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [42]}}]
status:
  conditions:
  - type: PodScheduled
    status: "False"
    reason: Unschedulable
    message: "0/1 nodes are available: 1 node(s) didn't match Pod's required features. Node by node: h1 (required features)."
