# The root file system is read-only, and the program writes to /tmp.
#
# ask: deployment/web
# cause: ReadOnlyPath
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'mkdir /tmp/cache && exec demo']
        securityContext: {readOnlyRootFilesystem: true}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
