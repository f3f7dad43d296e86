# The HTTPRoute's namespace lacks the label that the Gateway asks for.
#
# before: kubectl create namespace $NAMESPACE-edge; kubectl -n $NAMESPACE-edge wait --for=create serviceaccount/default --timeout=2m
# after: kubectl rollout status deployment/web
# ask: httproute/web
# cause: RouteRefused
# says: with the labels edge in (public)
# shows: kubernetes.io/metadata.name=route-namespace-label
# fix: kubectl label namespace $NAMESPACE edge=public
# works: curl -fsS -m 5 -H Host:route-namespace-label.example.com 127.0.0.1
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
metadata: {name: edge, namespace: route-namespace-label-edge}
spec:
  gatewayClassName: corten
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-namespace-label.example.com
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {edge: public}}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge, namespace: route-namespace-label-edge}]
  hostnames: [route-namespace-label.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
