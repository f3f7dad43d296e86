# The authentication service does not serve the path in auth-url.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 8); do curl -fsS -m 5 -H Host:ingress-auth-url.example.com 127.0.0.1 || :; sleep 1; done
# ask: ingress/web
# cause: RequestRejected
# says: authentication service
# shows: auth-url: http://web.ingress-auth-url.svc/verify
# fix: kubectl annotate ingress/web --overwrite nginx.ingress.kubernetes.io/auth-url=http://web.$NAMESPACE.svc/index.html
# works: curl -fsS -m 5 -H Host:ingress-auth-url.example.com 127.0.0.1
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
  annotations: {nginx.ingress.kubernetes.io/auth-url: "http://web.ingress-auth-url.svc/verify"}
spec:
  rules:
  - host: ingress-auth-url.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
