# The database wants an empty directory, and gets the root of a file system.
#
# ask: deployment/web
# cause: VolumeNotEmpty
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      initContainers:
      - name: format
        image: corten/demo:1
        command: [mkdir, -p, /data/lost+found]
        volumeMounts: [{name: data, mountPath: /data}]
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          [ -z "$(ls -A /data)" ] || { echo 'directory "/data" exists but is not empty'; exit 1; }
          exec demo
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
