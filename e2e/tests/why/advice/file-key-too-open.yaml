# The program refuses a key that all may read, and does not run as root.
#
# ask: deployment/web
# cause: FilePermissions
# says: refuses as too open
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
      securityContext: {runAsUser: 1001}
      volumes: [{name: key, secret: {secretName: key}}]
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          case $(stat -Lc %a /keys/id) in *[1-7]) echo "Permissions for '/keys/id' are too open."; exit 1; esac
          cat /keys/id > /dev/null && exec demo
        volumeMounts: [{name: key, mountPath: /keys}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
