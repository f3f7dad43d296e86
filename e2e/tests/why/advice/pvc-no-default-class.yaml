# The claim names no class, and none is the default.
#
# in memory: nodes=1
# before: kubectl annotate storageclass standard storageclass.kubernetes.io/is-default-class-
# ask: deployment/web
# cause: NoDefaultStorageClass
# fill: CLASS=standard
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: data, mountPath: /data}]
