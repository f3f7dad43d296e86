# The certificate was not renewed.
#
# before: openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=web -addext subjectAltName=DNS:expired.example.com
# before: openssl x509 -in tls.crt -signkey tls.key -days 0 -out old.crt
# before: kubectl create secret tls web-tls --cert=old.crt --key=tls.key
# ask: ingress/web
# cause: CertificateExpired
# fill: CERT_FILE=tls.crt KEY_FILE=tls.key
# works: curl -fsS -m 3 --cacert tls.crt --resolve expired.example.com:443:127.0.0.1 https://expired.example.com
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
metadata: {name: web}
spec:
  tls: [{hosts: [expired.example.com], secretName: web-tls}]
  rules:
  - host: expired.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
