# The podSelector of a NetworkPolicy has the Deployment's name, which is no label of its pods.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web
# ask: networkpolicy/deny
# cause: PolicySelectsNothing
# shows: app=shop
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec:
  podSelector: {matchLabels: {app: web}}
