# The cloud controller manager has no pod, because its ServiceAccount is missing.
#
# in memory: nodes=1
# ask: node/vm-1
# cause: CloudControllerAbsent
# exits: 1
# shows: deployment/cloud-controller-manager
# shows: ServiceAccount
apiVersion: v1
kind: Node
metadata: {name: vm-1}
spec:
  taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, value: "true", effect: NoSchedule}]
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cloud-controller-manager, namespace: kube-system}
spec:
  selector: {matchLabels: {app: cloud-controller-manager}}
  template:
    metadata: {labels: {app: cloud-controller-manager}}
    spec:
      terminationGracePeriodSeconds: 1
      serviceAccountName: cloud
      containers:
      - name: cloud-controller-manager
        image: corten/demo:1
