# The program needs more than its limit.
#
# ask: deployment/web
# cause: OutOfMemory
# says: with a limit of 16Mi
# fill: AMOUNT=96Mi
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'dd if=/dev/zero of=/dev/null bs=48M count=1 && exec demo']
        resources: {limits: {memory: 16Mi}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
