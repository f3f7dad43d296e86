# The pod's scheduler profile wants nodes of the pool batch, and the only node is in another pool.
#
# in memory: apiserver
# ask: pod/web
# cause: NoNodeMatches
# says: addedAffinity
# shows: pool=web
apiVersion: v1
kind: Node
metadata: {name: h1, labels: {pool: web}}
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  schedulerName: batch
  containers:
  - name: web
    image: corten/demo:1
status:
  conditions:
  - type: PodScheduled
    status: "False"
    reason: Unschedulable
    message: "0/1 nodes are available: 1 node(s) didn't match scheduler-enforced node affinity. Node by node: h1 (node affinity of the scheduler profile)."
