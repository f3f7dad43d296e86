# The ReferenceGrant for the backend names another namespace than the HTTPRoute's.
#
# before: kubectl create namespace $NAMESPACE-shop; kubectl -n $NAMESPACE-shop wait --for=create serviceaccount/default --timeout=2m
# ask: httproute/web
# cause: RouteRefused
# says: no ReferenceGrant permits
# shows: namespace: staging
# fix: kubectl patch -n $NAMESPACE-shop referencegrant/routes --type json -p '[{"op": "replace", "path": "/spec/from/0/namespace", "value": "route-grant"}]'
# works: curl -fsS -m 5 -H Host:route-grant.example.com 127.0.0.1
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: route-grant-shop, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: route-grant-shop}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: routes, namespace: route-grant-shop}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: staging}]
  to: [{group: "", kind: Service}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: corten
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-grant.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-grant.example.com]
  rules:
  - backendRefs: [{name: web, namespace: route-grant-shop, port: 80}]
