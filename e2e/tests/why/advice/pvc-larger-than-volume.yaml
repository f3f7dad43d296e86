# The claim asks for more than the volume that it names has.
#
# ask: pvc/data
# cause: VolumeUnusable
# says: the volume has "16Mi"
# works: kubectl wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=0
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-larger-than-volume}
spec:
  storageClassName: pvc-larger-than-volume
  accessModes: [ReadWriteOnce]
  capacity: {storage: 16Mi}
  hostPath: {path: /srv}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: pvc-larger-than-volume
  volumeName: pvc-larger-than-volume
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
