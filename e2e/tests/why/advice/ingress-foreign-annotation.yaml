# The annotation is that of another ingress controller.
#
# after: kubectl rollout status deployment/web
# ask: ingress/web
# cause: UnsupportedAnnotation
# severity: Suspect
# shows: nginx.org/client-max-body-size: 8m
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
  annotations: {nginx.org/client-max-body-size: 8m}
spec:
  rules:
  - host: ingress-foreign-annotation.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
