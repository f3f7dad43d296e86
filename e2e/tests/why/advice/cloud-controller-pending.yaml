# The cloud controller manager does not tolerate the taint that only it can remove.
#
# in memory: nodes=1
# before: kubectl -n kube-system wait --for=create serviceaccount/default --timeout=2m
# before: kubectl taint node node-1 node.cloudprovider.kubernetes.io/uninitialized=true:NoSchedule
# ask: node/node-1
# cause: CloudControllerAbsent
# says: is not ready
# exits: 1
# shows: pod/cloud-controller-manager
# shows: uninitialized
apiVersion: v1
kind: Pod
metadata: {name: cloud-controller-manager, namespace: kube-system, labels: {app: cloud-controller-manager}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: cloud-controller-manager
    image: corten/demo:1
