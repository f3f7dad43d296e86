# The claim asks for an access mode that the volume which it names lacks.
#
# ask: pvc/data
# cause: VolumeUnusable
# says: the volume has ["ReadWriteOnce"]
# works: kubectl wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=0
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-access-mode}
spec:
  storageClassName: pvc-access-mode
  accessModes: [ReadWriteOnce]
  capacity: {storage: 16Mi}
  hostPath: {path: /srv}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: pvc-access-mode
  volumeName: pvc-access-mode
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 16Mi}}
