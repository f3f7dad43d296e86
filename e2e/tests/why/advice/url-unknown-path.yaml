# The Ingress has no path for the URL.
#
# after: kubectl rollout status deployment/web
# ask: http://url-unknown-path.example.com/index.html
# cause: NoRoute
# says: no path of the host
# shows: path: /api
# fix: kubectl patch ingress/web --type json -p '[{"op": "replace", "path": "/spec/rules/0/http/paths/0/path", "value": "/"}]'
# works: curl -fsS -m 5 -H Host:url-unknown-path.example.com 127.0.0.1/index.html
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
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: url-unknown-path.example.com
    http:
      paths:
      - {path: /api, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
