# A budget needs the only pod, which has no controller.
#
# in memory: nodes=2
# before: kubectl cordon node-2
# after: kubectl wait pod/web --for=condition=Ready; kubectl wait pdb/web --for=jsonpath={.status.currentHealthy}=1
# after: kubectl uncordon node-2; kubectl cordon node-1
# ask: node/node-1
# cause: DisruptionBudget
# works: kubectl drain node-1 --force --timeout=8s && kubectl uncordon node-1
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: web
    image: corten/demo:1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
