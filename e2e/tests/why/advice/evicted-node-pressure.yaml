# The pod uses more memory than it requests, and its node runs low.
#
# in memory: apiserver
# ask: pod/web
# cause: Evicted
# shows: was using 900Mi
# shows: memory:     16Mi
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  nodeName: h1
  containers:
  - name: web
    image: corten/demo:1
    resources: {requests: {memory: 16Mi}}
status:
  phase: Failed
  reason: Evicted
  message: "The node was low on resource: memory. Container web was using 900Mi, request is 16Mi."
