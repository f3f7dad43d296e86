# The budget allows no pod to be unavailable, so no node with one can be drained.
#
# after: kubectl rollout status deployment/web
# after: kubectl cordon $(kubectl get pods -o jsonpath={.items[0].spec.nodeName})
# ask: node/$(kubectl get pods -o jsonpath={.items[0].spec.nodeName})
# cause: DisruptionBudget
# works: kubectl drain $(kubectl get pods -o jsonpath={.items[0].spec.nodeName}) --pod-selector=app=budgeted --dry-run=server --timeout=3s
# cleanup: kubectl uncordon -l kubernetes.io/os
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: budgeted}}
  template:
    metadata: {labels: {app: budgeted}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 0, selector: {matchLabels: {app: budgeted}}}
