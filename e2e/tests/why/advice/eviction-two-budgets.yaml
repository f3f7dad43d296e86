# Two budgets select the same pod.
#
# in memory: nodes=2
# before: kubectl cordon node-2
# after: kubectl rollout status deployment/web
# after: kubectl uncordon node-2; kubectl cordon node-1
# ask: node/node-1
# cause: OverlappingBudgets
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web-copy}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}
