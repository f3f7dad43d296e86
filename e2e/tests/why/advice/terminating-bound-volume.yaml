# The volume was deleted, and its claim was not.
#
# after: kubectl wait pvc/data --for=jsonpath={.status.phase}=Bound --timeout=2m
# after: kubectl delete pv/$NAMESPACE --wait=false
# ask: pv/$NAMESPACE
# cause: VolumeInUse
# works: [ -z "$(kubectl get pv/$NAMESPACE --ignore-not-found -o name)" ]
apiVersion: v1
kind: PersistentVolume
metadata: {name: terminating-bound-volume}
spec:
  storageClassName: terminating-bound-volume
  accessModes: [ReadWriteOnce]
  capacity: {storage: 16Mi}
  hostPath: {path: /srv}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: terminating-bound-volume
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
