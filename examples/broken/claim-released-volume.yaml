# A retained volume still refers to the claim that it had before.
#
# after: kubectl patch pv/retained -p '{"spec":{"claimRef":{"namespace":"'$NAMESPACE'"}}}'
# ask: pvc/data
# cause: VolumeReleased
# works: kubectl wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=0
apiVersion: v1
kind: PersistentVolume
metadata: {name: retained}
spec:
  storageClassName: manual
  capacity: {storage: 32Mi}
  accessModes: [ReadWriteOnce]
  hostPath: {path: /var/tmp}
  claimRef: {namespace: try, name: data, uid: 00000000-0000-0000-0000-000000000000}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 32Mi}}
  storageClassName: manual
  volumeName: retained
