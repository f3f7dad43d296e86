# The Ingress routes two prefixes to a program that serves /.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 8); do curl -fsS -m 5 -H Host:ingress-two-prefixes.example.com 127.0.0.1/api/index.html || :; sleep 1; done
# ask: ingress/web
# cause: PathNotServed
# says: give this path its own
# shows: path: /api
# shows: path: /shop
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
  - host: ingress-two-prefixes.example.com
    http:
      paths:
      - {path: /api, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /shop, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
