# The address is from the previous cluster.
#
# ask: service/web
# cause: NoLoadBalancerAddress
# works: curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.status.loadBalancer.ingress[0].ip}):18081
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
  ports: [{port: 18081, targetPort: 8080}]
  type: LoadBalancer
  loadBalancerIP: 203.0.113.7
