# The liveness probe kills the program before it has started.
#
# ask: deployment/web
# cause: LivenessProbeFails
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
        livenessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
