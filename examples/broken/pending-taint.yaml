# All nodes are reserved for a database.
#
# before: kubectl taint nodes --all dedicated=database:NoSchedule
# ask: deployment/web
# cause: UntoleratedTaint
# cleanup: kubectl taint nodes --all dedicated-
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
