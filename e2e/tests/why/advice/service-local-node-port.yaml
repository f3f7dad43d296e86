# The node port works only on the node that runs the pod.
#
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: LocalTrafficPolicy
# severity: Expected
# works: curl -fsS -m 3 $(kubectl get node/h2 -o jsonpath={.status.addresses[0].address}):$(kubectl get service/web -o jsonpath={.spec.ports[0].nodePort})
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {kubernetes.io/hostname: h1}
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
  type: NodePort
  externalTrafficPolicy: Local
