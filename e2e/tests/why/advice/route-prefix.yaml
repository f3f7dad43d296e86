# The HTTPRoute sends /api to a program that serves /.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 8); do curl -fsS -m 5 -H Host:route-prefix.example.com 127.0.0.1/api/index.html || :; sleep 1; done
# ask: httproute/web
# cause: PathNotServed
# says: URLRewrite
# shows: value: /api
# fix: kubectl patch httproute/web --type json -p '[{"op": "add", "path": "/spec/rules/0/filters", "value": [{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}}]}]'
# works: curl -fsS -m 5 -H Host:route-prefix.example.com 127.0.0.1/api/index.html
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
    hostname: route-prefix.example.com
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  hostnames: [route-prefix.example.com]
  rules:
  - backendRefs: [{name: web, port: 80}]
    matches: [{path: {value: /api}}]
