# The Service is in another namespace than its pods.
#
# in memory: nodes=1
# before: kubectl create namespace $NAMESPACE-shop; kubectl -n $NAMESPACE-shop wait --for=create serviceaccount/default --timeout=2m
# ask: service/web
# cause: SelectorMatchesNothing
# says: only in its own namespace
# shows: service-pods-elsewhere-shop
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: service-pods-elsewhere-shop, labels: {app: web}}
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
