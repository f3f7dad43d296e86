# The Gateway was written for another implementation.
#
# after: kubectl rollout status deployment/web
# ask: httproute/web
# cause: RouteRefused
# says: the GatewayClass nginx
# shows: corten
# fix: kubectl patch gateway/edge --type json -p '[{"op": "replace", "path": "/spec/gatewayClassName", "value": "corten"}]'
# works: curl -fsS -m 5 -H Host:route-gateway-class.example.com 127.0.0.1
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
metadata: {name: edge}
spec:
  gatewayClassName: nginx
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-gateway-class.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-gateway-class.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
