# The registry runs on the laptop, and localhost is the node.
#
# ask: deployment/web
# cause: RegistryUnreachable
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
        image: localhost:5999/demo:1
