# The certificate was issued for another host.
#
# before: openssl req -x509 -newkey rsa:2048 -nodes -keyout old.key -out old.crt -subj /CN=web -addext subjectAltName=DNS:old.example.com
# before: openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=web -addext subjectAltName=DNS:ingress-tls-other-host.example.com
# before: kubectl create secret tls web-tls --cert=old.crt --key=old.key
# after: kubectl rollout status deployment/web
# ask: ingress/web
# cause: InvalidCertificate
# shows: Issuer:
# shows: DNS:old.example.com
# fix: kubectl create secret tls web-tls --cert=tls.crt --key=tls.key --dry-run=client -o json | kubectl replace -f -
# works: curl -fsS -m 3 --cacert tls.crt --resolve ingress-tls-other-host.example.com:443:127.0.0.1 https://ingress-tls-other-host.example.com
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
  tls: [{hosts: [ingress-tls-other-host.example.com], secretName: web-tls}]
  rules:
  - host: ingress-tls-other-host.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
