# The PodGroup has another name than the pods give.
#
# ask: deployment/web
# cause: MissingPodGroup
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: webs}
spec:
  schedulingPolicy: {gang: {minCount: 2}}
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
