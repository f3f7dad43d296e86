# The pod that was meant for the PodGroup does not name it.
#
# ask: podgroup/train
# cause: PodGroupIncomplete
# shows: worker   <none>
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: train}
spec:
  schedulingPolicy: {gang: {minCount: 2}}
---
apiVersion: v1
kind: Pod
metadata: {name: worker}
spec:
  containers:
  - name: worker
    image: corten/demo:1
