# A budget needs both pods of two Deployments with one replica each.
#
# in memory: nodes=2
# before: kubectl cordon node-2
# after: kubectl rollout status deployment/web
# after: kubectl rollout status deployment/api
# after: kubectl uncordon node-2; kubectl cordon node-1
# ask: node/node-1
# cause: DisruptionBudget
# says: --replicas=2
# works: kubectl drain node-1 --timeout=8s && kubectl uncordon node-1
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
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      nodeName: node-2
      containers:
      - name: api
        image: corten/demo:1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 2, selector: {}}
