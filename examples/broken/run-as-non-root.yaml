# The image runs as root, and the pod forbids that.
#
# ask: deployment/web
# cause: RunAsNonRoot
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
      - name: web
        image: corten/demo:1
