# The claim was meant for a volume of another class, and has got the default class.
#
# in memory: nodes=1
# after: kubectl wait pod/web --for=condition=Ready
# ask: pvc/data
# cause: VolumePassedOver
# severity: Expected
# shows: storageClassName: standard
apiVersion: v1
kind: PersistentVolume
metadata: {name: prepared}
spec:
  storageClassName: manual
  accessModes: [ReadWriteOnce]
  capacity: {storage: 16Mi}
  hostPath: {path: /srv}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
