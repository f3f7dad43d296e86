# The selector is like none of the pods' labels.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: SelectorMatchesNothing
# says: Compare the selector
# shows: app=web
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {tier: front}
  ports: [{port: 80, targetPort: 8080}]
