# A cloud controller manager with an unusual name has not initialized a node.
#
# in memory: nodes=1
# before: kubectl -n kube-system wait --for=create serviceaccount/default --timeout=2m
# ask: node/vm-1
# cause: NodeUninitialized
# severity: Expected
# shows: acme-integration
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
metadata: {name: acme-integration, namespace: kube-system, labels: {app: acme-integration}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: acme-integration
    image: corten/demo:1
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: cloud-controller-manager, namespace: kube-system}
spec: {renewTime: "2100-01-01T00:00:00.000000Z"}
