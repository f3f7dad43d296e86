# A budget protects a pod that is not ready anyway.
#
# in memory: nodes=2
# before: kubectl cordon node-2
# after: kubectl wait deployment/web --for=jsonpath={.status.replicas}=1; kubectl wait pods --all --for=jsonpath={.status.phase}=Running
# after: kubectl uncordon node-2; kubectl cordon node-1
# ask: node/node-1
# cause: DisruptionBudget
# says: AlwaysAllow
# works: kubectl drain node-1 --timeout=8s && kubectl uncordon node-1
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}, annotations: {simulation.corten.dev/ready-after: never}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
