# The cloud controller manager does not know the machine of a node.
#
# after: kubectl -n kube-system wait pod/cloud-controller-manager --for=condition=Ready --timeout=3m
# ask: node/vm-1
# cause: NodeUninitialized
# severity: Expected
# shows: no machine has the name vm-1
# cleanup: kubectl delete node/vm-1; kubectl -n kube-system delete pod/cloud-controller-manager
apiVersion: v1
kind: Node
metadata: {name: vm-1}
spec:
  taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, value: "true", effect: NoSchedule}]
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Pod
metadata: {name: cloud-controller-manager, namespace: kube-system, labels: {app: cloud-controller-manager}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: cloud-controller-manager
    image: corten/demo:1
    command: [sh, -c, 'echo no machine has the name vm-1; exec sleep infinity']
