# The claim that the program writes to is read-only, in the volume and in its mount.
#
# ask: deployment/web
# cause: ReadOnlyPath
# says: is mounted read-only
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: data, readOnly: true}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'touch /data/state && exec demo']
        volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
