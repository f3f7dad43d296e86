# The liveness probe asks for a path that the program does not serve.
#
# ask: deployment/web
# cause: LivenessProbeFails
# fill: PATH=/
# works: kubectl get pods -o jsonpath={.items[*].status.containerStatuses[0].restartCount} | grep -qx 0 && kubectl rollout status deployment/web --watch=false | grep -q success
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
        livenessProbe: {httpGet: {path: /healthz, port: 8080}, initialDelaySeconds: 5, periodSeconds: 2, timeoutSeconds: 5}
