# A command line with an operator is one item of `command`.
#
# ask: deployment/web
# cause: CommandNotFound
# says: a whole command line in one item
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
        command: ["touch started && exec demo"]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
