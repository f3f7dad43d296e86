# The address pool has a typing error.
#
# before: kubectl get node/h1 -o jsonpath={.status.addresses[0].address} | cut -d. -f1-3 > network
# before: kubectl -n kube-system create configmap load-balancer-pools --from-literal shop=$(cat network).24l
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: NoLoadBalancerAddress
# edit: s/\.24l/.241/
# works: curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.status.loadBalancer.ingress[0].ip})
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
metadata: {name: web, annotations: {corten.dev/pool: shop}}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
  type: LoadBalancer
