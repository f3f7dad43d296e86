# The gang needs more pods than there are replicas.
#
# ask: deployment/web
# cause: PodGroupIncomplete
# says: has 2 of the 3 pods
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: web}
spec:
  schedulingPolicy: {gang: {minCount: 3}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      schedulingGroup: {podGroupName: web}
      containers:
      - name: web
        image: corten/demo:1
