# The pod's image has a tag that does not exist.
#
# ask: pod/web
# cause: ImageNotFound
# fill: IMAGE=corten/demo:1
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:9
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
