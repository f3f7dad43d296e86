# A pod behind a Service with a cluster IP waits for its own name, which it gets only once it is ready.
#
# after: kubectl wait pod/db-0 --for=create --timeout=3m; kubectl wait pod/db-0 --for=jsonpath={.status.phase}=Running --timeout=3m
# ask: tcp://db-0.db:8080 --from db-0
# cause: UnknownHostName
# says: only once it is ready
# works: kubectl wait pod/db-0 --for=condition=Ready --timeout=0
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
        command: [sh, -c, 'until nslookup -type=a db-0.db.dns-unready-cluster-ip.svc.cluster.local | grep ^Name:; do sleep 1; done; exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 8080}]
