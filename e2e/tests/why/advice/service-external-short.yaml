# The externalName of a Service lacks the cluster's domain.
#
# after: kubectl rollout status deployment/web
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: service/shop
# cause: InvalidExternalName
# works: kubectl exec client -- nslookup -type=a shop.$NAMESPACE.svc.cluster.local | grep ^Name:
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
---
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
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  type: ExternalName
  externalName: web.service-external-short
