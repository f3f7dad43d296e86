# The two pods of a gang name different schedulers.
#
# ask: pod/first
# cause: PodGroupMismatch
# shows: default-scheduler
# shows: batch
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: train}
spec:
  schedulingPolicy: {gang: {minCount: 2}}
---
apiVersion: v1
kind: Pod
metadata: {name: first}
spec:
  schedulingGroup: {podGroupName: train}
  containers:
  - name: first
    image: corten/demo:1
---
apiVersion: v1
kind: Pod
metadata: {name: second}
spec:
  schedulingGroup: {podGroupName: train}
  schedulerName: batch
  containers:
  - name: second
    image: corten/demo:1
