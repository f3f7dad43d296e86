# The Node of a running pod was deleted.
#
# in memory: apiserver
# ask: pod/web
# cause: MissingNode
# shows: h1     Ready
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  nodeName: h2
  containers:
  - name: web
    image: corten/demo:1
status:
  phase: Running
  conditions: [{type: Ready, status: "True"}]
