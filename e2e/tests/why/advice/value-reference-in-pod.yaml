# An argument of a pod refers to a variable as a shell would.
#
# ask: pod/web
# cause: UnexpandedVariable
# says: create pod/web again
# shows: - $PORT
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:1
    command: [httpd, -f, -p, $PORT]
    env: [{name: PORT, value: "8080"}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
