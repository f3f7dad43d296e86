# The HTTPRoute has no rule for the URL.
#
# after: kubectl rollout status deployment/web
# ask: http://route-no-rule.example.com/index.html
# cause: NoRoute
# shows: type: Exact
# fix: kubectl patch httproute/web --type json -p '[{"op": "replace", "path": "/spec/rules/0/matches/0/path/type", "value": "PathPrefix"}]'
# works: curl -fsS -m 5 -H Host:route-no-rule.example.com 127.0.0.1/index.html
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
    hostname: route-no-rule.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-no-rule.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
    matches: [{path: {type: Exact, value: /}}]
