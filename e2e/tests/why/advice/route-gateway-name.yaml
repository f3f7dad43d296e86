# The HTTPRoute names a Gateway that does not exist.
#
# after: kubectl rollout status deployment/web
# ask: httproute/web
# cause: MissingGateway
# edit: s/name: egde/name: edge/
# works: curl -fsS -m 5 -H Host:route-gateway-name.example.com 127.0.0.1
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
  gatewayClassName: corten
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: route-gateway-name.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: egde}]
  hostnames: [route-gateway-name.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
