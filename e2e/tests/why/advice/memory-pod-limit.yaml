# The program needs more than the memory limit of its whole pod.
#
# ask: deployment/web
# cause: OutOfMemory
# says: with a limit of 24Mi for its pod
# fill: AMOUNT=128Mi
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      resources: {limits: {memory: 24Mi}}
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'dd if=/dev/zero of=/dev/null bs=48M count=1 && exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
