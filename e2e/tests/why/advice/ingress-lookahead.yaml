# The path is a regular expression with a lookahead, which the ingress does not support.
#
# after: kubectl rollout status deployment/web
# ask: ingress/web
# cause: UnsupportedPath
# edit: s|path: /(?!admin)|path: /|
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
  annotations: {nginx.ingress.kubernetes.io/use-regex: "true"}
spec:
  rules:
  - host: ingress-lookahead.example.com
    http:
      paths:
      - {path: "/(?!admin).*", pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
