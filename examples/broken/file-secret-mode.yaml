# The files of a Secret are readable only by their owner, and the program is not root.
#
# ask: deployment/web
# cause: FilePermissions
apiVersion: v1
kind: Secret
metadata: {name: tls}
stringData: {key: example-key}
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
      securityContext: {runAsUser: 1001}
      volumes: [{name: tls, secret: {secretName: tls, defaultMode: 256}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'cat /tls/key > /dev/null && exec demo']
        volumeMounts: [{name: tls, mountPath: /tls}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
