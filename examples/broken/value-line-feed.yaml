# The password was encoded with `echo example1 | base64`, which adds a line feed.
#
# ask: deployment/web
# cause: TrailingLineFeed
apiVersion: v1
kind: Secret
metadata: {name: login}
data: {password: ZXhhbXBsZTEK}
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
        command: [sh, -c, '[ "$PASSWORD" = example1 ] || { echo login refused; exit 1; }; exec demo']
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
