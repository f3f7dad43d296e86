# The selector has a label that no pod has, and the rest of it fits two workloads.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web
# after: kubectl rollout status deployment/worker
# ask: service/web
# cause: SelectorMatchesNothing
# says: only the right pods
# shows: app=shop,part=web
# shows: app=shop,part=worker
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: shop, part: web}}
  template:
    metadata: {labels: {app: shop, part: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector: {matchLabels: {app: shop, part: worker}}
  template:
    metadata: {labels: {app: shop, part: worker}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: worker
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: shop, tier: "1"}
  ports: [{port: 80, targetPort: 8080}]
