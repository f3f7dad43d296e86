# The only node was left cordoned after maintenance.
#
# in memory: nodes=1
# before: kubectl cordon node-1
# ask: node/node-1
# cause: Cordoned
# severity: Expected
# works: kubectl wait deployment/web --for=condition=Available --timeout=0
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
