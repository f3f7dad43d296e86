# The template names a node that does not exist.
#
# in memory: nodes=1
# ask: deployment/web
# cause: MissingNode
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeName: gone
      containers:
      - name: web
        image: corten/demo:1
