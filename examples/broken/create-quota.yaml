# The quota has room for one of three pods.
#
# ask: deployment/web
# cause: QuotaExceeded
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec: {hard: {pods: 1}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
