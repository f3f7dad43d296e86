# The client uses a pod's name without that of its headless Service.
#
# after: kubectl rollout status statefulset/queue
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://queue-0:8080 --from client
# cause: UnknownHostName
# says: Use the name queue-0.queue
# shows: subdomain: queue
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
metadata: {name: queue}
spec:
  serviceName: queue
  selector: {matchLabels: {app: queue}}
  template:
    metadata: {labels: {app: queue}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: queue
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: queue}
spec:
  selector: {app: queue}
  ports: [{port: 8080}]
  clusterIP: None
