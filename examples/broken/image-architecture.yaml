# The image was built on an ARM laptop. It needs such an image corten/demo:arm64 in a registry.
#
# ask: deployment/web
# cause: WrongArchitecture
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
        image: corten/demo:arm64
