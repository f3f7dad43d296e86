# The node is back, and still has the taint that released its pods.
#
# in memory: nodes=1
# before: kubectl taint node node-1 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute
# ask: node/node-1
# cause: NodeOutOfService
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
