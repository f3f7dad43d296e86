# A pod of the group still runs.
#
# after: kubectl wait pod/worker --for=condition=Ready --timeout=2m
# after: kubectl delete podgroup/train --wait=false
# ask: podgroup/train
# cause: PodGroupInUse
# works: [ -z "$(kubectl get podgroup/train --ignore-not-found -o name)" ]
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: train}
spec:
  schedulingPolicy: {gang: {minCount: 1}}
---
apiVersion: v1
kind: Pod
metadata: {name: worker}
spec:
  schedulingGroup: {podGroupName: train}
  containers: [{name: worker, image: corten/demo:1}]
