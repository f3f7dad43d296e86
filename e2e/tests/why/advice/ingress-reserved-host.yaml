# The host is reserved for another namespace.
#
# before: kubectl -n kube-system create configmap corten-ingress --from-literal 'host-owners=reserved.example.com: default'
# after: kubectl rollout status deployment/web
# ask: ingress/web
# cause: HostNotAllowed
# edit: s/host: reserved.example.com/host: ingress-reserved-host.example.com/
# works: curl -fsS -m 3 -H Host:$(kubectl get ingress/web -o jsonpath={.spec.rules[0].host}) 127.0.0.1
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
  - host: reserved.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
