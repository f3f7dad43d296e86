# The user may not create a directory in the image.
#
# ask: deployment/web
# cause: FilePermissions
# says: in the image
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1001}
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'mkdir -p /cache && exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
