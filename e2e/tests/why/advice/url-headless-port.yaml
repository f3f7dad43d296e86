# The client connects to the Service's port, but a headless Service leads straight to the pods.
#
# after: kubectl rollout status statefulset/db
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: http://db-0.db --from client
# cause: WrongTargetPort
# shows: containerPort: 8080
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
        ports: [{containerPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 80, targetPort: 8080}]
  clusterIP: None
