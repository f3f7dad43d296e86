# The tag was never pushed.
#
# ask: deployment/web
# cause: ImageNotFound
# fill: IMAGE=corten/demo:1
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
        image: corten/demo:2
