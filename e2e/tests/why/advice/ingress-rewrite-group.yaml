# The rewrite-target names the group with the slash, and not the one with the rest of the path.
#
# after: kubectl rollout status deployment/web
# ask: http://ingress-rewrite-group.example.com/api/index.html
# cause: PathRewritten
# severity: Expected
# says: Rewrite to /$2
# shows: rewrite-target: /$1
# shows: path: /api(/|$)(.*)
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
  annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$1}
spec:
  rules:
  - host: ingress-rewrite-group.example.com
    http:
      paths:
      - {path: "/api(/|$)(.*)", pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
