# The password came from an env file, and has kept its quotes.
#
# ask: deployment/web
# cause: QuotedValue
# shows: password:  9 bytes
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: '"example"'}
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
        command: [sh, -c, '[ "$PASSWORD" = example ] || { echo authentication failed; exit 1; }; exec demo']
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
