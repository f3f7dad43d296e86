# The first pod of a StatefulSet waits for the second, which is created only after the first is ready.
#
# after: kubectl wait pod/db-0 --for=create --timeout=3m; kubectl wait pod/db-0 --for=jsonpath={.status.phase}=Running --timeout=3m
# ask: tcp://db-1.db:8080 --from db-0
# cause: UnknownHostName
# says: podManagementPolicy: Parallel
# shows: podManagementPolicy: OrderedReady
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
        command: [sh, -c, 'until nslookup -type=a db-1.db.dns-ordered-peers.svc.cluster.local | grep ^Name:; do sleep 1; done; exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 8080}]
  clusterIP: None
