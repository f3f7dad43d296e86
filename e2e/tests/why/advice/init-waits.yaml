# The init container waits for a file that nothing creates.
#
# ask: deployment/web
# cause: InitContainerRuns
# shows: waiting for /tmp/licence
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      initContainers:
      - name: wait
        image: corten/demo:1
        command: [sh, -c, 'until [ -e /tmp/licence ]; do echo waiting for /tmp/licence; sleep 5; done']
      containers:
      - name: web
        image: corten/demo:1
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
