# The image was built elsewhere, and must not be pulled. It needs an image corten/demo:remote in a registry.
#
# ask: deployment/web
# cause: ImageNotOnNode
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
        image: corten/demo:remote
        imagePullPolicy: Never
