# A claim with a selector gets no new volume, and no existing volume has this label.
#
# ask: deployment/web
# cause: UnsupportedClaim
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  selector: {matchLabels: {disk: fast}}
  resources: {requests: {storage: 32Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: data, mountPath: /data}]
