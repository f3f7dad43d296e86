# The manifest names a scheduler that does not run.
#
# ask: deployment/web
# cause: UnknownScheduler
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      schedulerName: batch-scheduler
      containers:
      - name: web
        image: corten/demo:1
