# An older Ingress has the same host and path.
#
# ask: ingress/web
# cause: PathConflict
# fill: HOST=other.example.com
# works: curl -fsS -m 3 -H Host:$(kubectl get ingress/web -o jsonpath={.spec.rules[0].host}) 127.0.0.1 | grep hello
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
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
metadata: {name: old, annotations: {nginx.ingress.kubernetes.io/permanent-redirect: "https://example.com"}}
spec:
  rules:
  - host: shadowed.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: shadowed.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
