# The request was meant as 500m.
#
# ask: deployment/web
# cause: InsufficientResources
# fill: AMOUNT=10m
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
        image: corten/demo:1
        resources: {requests: {cpu: 500}}
