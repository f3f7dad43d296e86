# The backend of the HTTPRoute has another name than the Service.
#
# after: kubectl rollout status deployment/web
# ask: httproute/web
# cause: MissingService
# works: curl -fsS -m 5 -H Host:route-service-name.example.com 127.0.0.1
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
metadata: {name: frontdoor}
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
    hostname: route-service-name.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-service-name.example.com]
  rules:
  - backendRefs: [{name: frontdor, port: 80}]
