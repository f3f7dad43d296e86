# The host name in the Secret is not that of the Service.
#
# after: kubectl rollout status deployment/web
# ask: deployment/web
# cause: UnknownHostName
# says: from one of its Secrets
# shows: inventory
apiVersion: v1
kind: Secret
metadata: {name: backend}
stringData: {host: warehouse}
---
apiVersion: v1
kind: Service
metadata: {name: inventory}
spec: {selector: {app: web}, ports: [{port: 8080}]}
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
        command: [sh, -c, 'while sleep 1; do nc $HOST 8080 2> /dev/null; done & exec demo']
        env: [{name: HOST, valueFrom: {secretKeyRef: {name: backend, key: host}}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
