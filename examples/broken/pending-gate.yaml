# The queue that would remove the scheduling gate is not installed.
#
# ask: deployment/web
# cause: SchedulingGated
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      schedulingGates: [{name: example.com/queue}]
      containers:
      - name: web
        image: corten/demo:1
