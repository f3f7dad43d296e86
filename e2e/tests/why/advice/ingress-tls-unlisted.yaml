# The host of the rule is not among the hosts under `tls`.
#
# before: openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=web -addext subjectAltName=DNS:unlisted.example.org
# before: kubectl create secret tls web-tls --cert=tls.crt --key=tls.key
# after: kubectl rollout status deployment/web
# ask: https://ingress-tls-unlisted.example.com
# cause: InvalidCertificate
# severity: Expected
# shows: - unlisted.example.org
# shows: host: ingress-tls-unlisted.example.com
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
  tls: [{hosts: [unlisted.example.org], secretName: web-tls}]
  rules:
  - host: ingress-tls-unlisted.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
