# The startup probe gives up too early.
#
# ask: deployment/web
# cause: StartupProbeFails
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
        command: [sh, -c, 'sleep 15; exec demo']
        startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
