# The pods have no readiness probe, so they get requests while their server restarts.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 30); do curl -fsS -m 5 -H Host:ingress-unprobed.example.com 127.0.0.1 && break; sleep 1; done
# after: kubectl exec deployment/web -- sh -c 'kill $(pidof httpd)'; for try in 1 2 3; do curl -fsS -m 5 -H Host:ingress-unprobed.example.com 127.0.0.1 || :; done
# after: kubectl exec deployment/web -- httpd -p 8080 -h /tmp/www; for try in $(seq 30); do curl -fsS -m 5 -H Host:ingress-unprobed.example.com 127.0.0.1 && break; sleep 1; done
# ask: ingress/web
# cause: NoReadinessProbe
# shows: web:80 (
# shows: :8080)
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
  - host: ingress-unprobed.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
