# The client is on another node than the only pod, and traffic must stay on its node. It needs two nodes.
#
# ask: service/web --from client
# cause: LocalTrafficPolicy
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl get service/web -o jsonpath={.spec.clusterIP})
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {labelSelector: {matchLabels: {app: client}}, topologyKey: kubernetes.io/hostname}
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
  internalTrafficPolicy: Local
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec: {containers: [{name: client, image: corten/demo:1}]}
