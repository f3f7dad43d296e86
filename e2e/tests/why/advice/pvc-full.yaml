# The claim is smaller than the data.
#
# ask: deployment/web
# cause: VolumeFull
# fill: SIZE=96Mi
# then: kubectl wait pv/$(kubectl get pvc/data -o jsonpath={.spec.volumeName}) --for=jsonpath={.spec.capacity.storage}=96Mi --timeout=1m
# then: kubectl delete pods --all # Without CAP_SYS_RESOURCE, the node agent grows a file system only when it mounts it.
# works: kubectl exec deployment/web -- test -e /data/complete
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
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
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -ec, 'dd if=/dev/zero of=/data/import bs=1M count=48; touch /data/complete; exec sleep 9999']
        volumeMounts: [{name: data, mountPath: /data}]
