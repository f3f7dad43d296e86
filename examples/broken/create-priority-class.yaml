# The manifest comes from a cluster with other PriorityClasses.
#
# ask: deployment/web
# cause: MissingPriorityClass
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      priorityClassName: high
      containers:
      - name: web
        image: corten/demo:1
