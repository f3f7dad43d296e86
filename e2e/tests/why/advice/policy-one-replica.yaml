# A NetworkPolicy isolates one pod of a StatefulSet, whose other pod has further clients.
#
# after: kubectl rollout status statefulset/db
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: http://db-0.db:8080 --from client
# cause: NetworkPolicy
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl get pod/db-0 -o jsonpath={.status.podIP}):8080 && kubectl exec report -- timeout 3 wget -qO- $(kubectl get pod/db-1 -o jsonpath={.status.podIP}):8080
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
---
apiVersion: v1
kind: Pod
metadata: {name: report, labels: {app: report}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: report
    image: corten/demo:1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 8080}]
  clusterIP: None
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec:
  podSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: db-0}}
