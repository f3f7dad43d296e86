# A pod without a controller asks for 512Ti instead of 512Mi.
#
# ask: pod/web
# cause: InsufficientResources
# fill: AMOUNT=16Mi
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - {name: web, image: corten/demo:1, resources: {requests: {memory: 512Ti}}}
