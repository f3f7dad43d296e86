# The host leads to a program that does not serve what its clients ask for.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 8); do curl -fsS -m 5 -H Host:ingress-other-program.example.com 127.0.0.1/cart || :; sleep 1; done
# ask: ingress/web
# cause: PathNotServed
# says: route this host to another Service
# shows: host: ingress-other-program.example.com
# shows: service:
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
  - host: ingress-other-program.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
