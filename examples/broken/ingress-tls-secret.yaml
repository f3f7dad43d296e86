# The issuer has not written the TLS Secret.
#
# before: openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=web -addext subjectAltName=DNS:tls.example.com
# ask: ingress/web
# cause: MissingTLSSecret
# fill: CERT_FILE=tls.crt KEY_FILE=tls.key
# works: curl -fsS -m 3 --cacert tls.crt --resolve tls.example.com:443:127.0.0.1 https://tls.example.com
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
  tls: [{hosts: [tls.example.com], secretName: web-tls}]
  rules:
  - host: tls.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
