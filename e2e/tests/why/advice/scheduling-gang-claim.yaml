# The gang's scheduler does not run, so its claim gets no volume.
#
# ask: pod/web
# cause: PodGroupPreparing
# severity: Expected
# shows: data
# shows: Pending
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: train}
spec:
  schedulingPolicy: {gang: {minCount: 1}}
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
  schedulingGroup: {podGroupName: train}
  schedulerName: batch
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
