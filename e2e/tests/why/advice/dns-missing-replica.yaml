# The client names a pod that the StatefulSet is too small to have.
#
# after: kubectl rollout status statefulset/db
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://db-1.db:8080 --from client
# cause: UnknownHostName
# says: there is no pod db-1
# shows: db-0
# fix: kubectl scale statefulset/db --replicas=2
# works: kubectl exec client -- nslookup -type=a db-1.db.$NAMESPACE.svc.cluster.local | grep ^Name:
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
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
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
