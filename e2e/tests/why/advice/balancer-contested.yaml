# A second load balancer removes the addresses that the built-in one gives.
#
# after: kubectl rollout status deployment/web
# after: for try in $(seq 60); do curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.status.loadBalancer.ingress[0].ip}):18083 && break; sleep 1; done
# after: kubectl patch service/web --subresource status --type merge -p '{"status": {"loadBalancer": {"ingress": null}}}'
# ask: service/web
# cause: NoLoadBalancerAddress
# says: another controller has removed
# works: test -z "$(kubectl get service/web -o jsonpath={.status.conditions}{.status.loadBalancer.ingress})"
# cleanup: kubectl delete service/web; corten config set --unset roles.controllers.load_balancer_require_class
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
  ports: [{port: 18083, targetPort: 8080}]
  type: LoadBalancer
