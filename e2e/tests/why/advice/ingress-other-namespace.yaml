# The Ingress is in another namespace than its Service.
#
# before: kubectl create namespace $NAMESPACE-shop; kubectl -n $NAMESPACE-shop wait --for=create serviceaccount/default --timeout=2m
# ask: ingress/web
# cause: MissingService
# says: Create it there
# shows: name: storefront
# shows: namespace: ingress-other-namespace
apiVersion: v1
kind: Pod
metadata: {name: storefront, namespace: ingress-other-namespace-shop, labels: {app: storefront}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: storefront
    image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: storefront, namespace: ingress-other-namespace-shop}
spec:
  selector: {app: storefront}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: ingress-other-namespace.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: storefront, port: {number: 80}}}}
