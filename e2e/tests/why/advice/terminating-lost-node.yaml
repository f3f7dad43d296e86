# The pod was deleted after its node had been switched off.
#
# in memory: apiserver
# after: kubectl delete pod/web --wait=false
# ask: pod/web
# cause: NodeLost
# works: [ -z "$(kubectl get pod/web --ignore-not-found -o name)" ]
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: Unknown}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  nodeName: h2
  containers:
  - name: web
    image: corten/demo:1
