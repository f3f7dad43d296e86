# The LoadBalancer Service asks for the port of SSH on the nodes.
#
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: NoLoadBalancerAddress
# fill: PORT=18082
# works: curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.status.loadBalancer.ingress[0].ip}):18082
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
  ports: [{port: 22, targetPort: 8080}]
  type: LoadBalancer
