# The namespace denies all traffic in both directions, and nothing allows this connection.
#
# after: kubectl rollout status deployment/web
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: service/web --from client
# cause: NetworkPolicy
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl get service/web -o jsonpath={.spec.clusterIP})
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
---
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
kind: NetworkPolicy
metadata: {name: deny}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
