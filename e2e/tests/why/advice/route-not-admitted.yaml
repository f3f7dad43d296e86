# The Gateway admits only the routes of its own namespace.
#
# before: kubectl create namespace $NAMESPACE-edge; kubectl -n $NAMESPACE-edge wait --for=create serviceaccount/default --timeout=2m
# after: kubectl rollout status deployment/web
# ask: httproute/web
# cause: RouteRefused
# says: its own namespace
# works: curl -fsS -m 5 -H Host:route-not-admitted.example.com 127.0.0.1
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
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: route-not-admitted-edge}
spec:
  gatewayClassName: corten
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-not-admitted.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge, namespace: route-not-admitted-edge}]
  hostnames: [route-not-admitted.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
