# The serviceName of the StatefulSet is not the name of its Service.
#
# after: kubectl rollout status statefulset/db
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://db-0.db:8080 --from client
# cause: UnknownHostName
# shows: serviceName: database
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
  serviceName: database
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
