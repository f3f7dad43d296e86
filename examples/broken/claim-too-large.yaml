# The claim is larger than any disk.
#
# ask: pvc/data
# cause: NoSpaceForVolume
# fill: SIZE=32Mi
# works: kubectl wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=0
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 900Ti}}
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
