# Only root may read the files of the Secret, and the image changes to a user of its own.
#
# ask: deployment/web
# cause: FilePermissions
# says: the image's user
# fill: GROUP=1001
apiVersion: v1
kind: Secret
metadata: {name: key}
stringData: {id: example}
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
      volumes: [{name: key, secret: {secretName: key, defaultMode: 256}}]
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          echo app:x:1001:1001::/:/bin/sh >> /etc/passwd
          echo app:x:1001: >> /etc/group
          su app -c 'cat /keys/id > /dev/null' && exec demo
        volumeMounts: [{name: key, mountPath: /keys}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
