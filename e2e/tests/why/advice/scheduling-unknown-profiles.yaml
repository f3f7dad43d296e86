# A user who may not read the scheduler's Lease names a scheduler that does not run.
#
# before: kubectl create rolebinding ann --clusterrole edit --user ann
# ask: deployment/web --as ann
# cause: UnknownScheduler
# says: Check that this scheduler or scheduler profile runs
# works: kubectl wait deployment/web --for=condition=Available --timeout=0
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      schedulerName: batch
      containers:
      - name: web
        image: corten/demo:1
