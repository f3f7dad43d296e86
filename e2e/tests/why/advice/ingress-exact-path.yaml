# The path is Exact, but clients ask for paths below it.
#
# after: kubectl rollout status deployment/web
# ask: http://ingress-exact-path.example.com/docs/index.html
# cause: NoRoute
# says: Use the pathType Prefix
# shows: pathType: Exact
# fix: kubectl patch ingress/web --type json -p '[{"op": "replace", "path": "/spec/rules/0/http/paths/0/pathType", "value": "Prefix"}]'
# works: curl -fsS -m 5 -H Host:ingress-exact-path.example.com 127.0.0.1/docs/index.html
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
        command: [sh, -c, 'mkdir -p /tmp/www/docs; echo manual > /tmp/www/docs/index.html; exec demo']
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
  - host: ingress-exact-path.example.com
    http:
      paths:
      - {path: /docs, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}
