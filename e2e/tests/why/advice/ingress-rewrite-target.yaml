# The Ingress rewrites each request to a path that the program does not serve.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 8); do curl -fsS -m 5 -H Host:ingress-rewrite-target.example.com 127.0.0.1 || :; sleep 1; done
# ask: ingress/web
# cause: PathNotServed
# shows: rewrite-target: /start.html
# fix: kubectl annotate ingress/web --overwrite nginx.ingress.kubernetes.io/rewrite-target=/index.html
# works: curl -fsS -m 5 -H Host:ingress-rewrite-target.example.com 127.0.0.1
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
metadata:
  name: web
  annotations: {nginx.ingress.kubernetes.io/rewrite-target: /start.html}
spec:
  rules:
  - host: ingress-rewrite-target.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
