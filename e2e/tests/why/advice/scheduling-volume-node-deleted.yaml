# The node with the pod's local volume was removed from the cluster.
#
# in memory: nodes=1
# ask: pod/web
# cause: VolumeOnLostNode
# shows: kubernetes.io/hostname in [removed]
apiVersion: v1
kind: PersistentVolume
metadata: {name: data}
spec:
  storageClassName: manual
  accessModes: [ReadWriteOnce]
  capacity: {storage: 16Mi}
  hostPath: {path: /srv}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [removed]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: manual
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
