# Names of images are in lower case.
#
# ask: deployment/web
# cause: InvalidImageName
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
        image: corten/Demo:1
