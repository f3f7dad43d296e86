# The claim was exported from another cluster, with the name of its volume there.
#
# ask: deployment/web
# cause: VolumeUnusable
# says: does not exist
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  volumeName: pvc-of-another-cluster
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: data, mountPath: /data}]
