# The quota is exactly full, so no new pod can start before an old one has gone.
#
# after: kubectl rollout status deployment/web
# after: kubectl rollout restart deployment/web
# ask: deployment/web
# cause: NoRoomForSurge
apiVersion: v1
kind: ResourceQuota
metadata: {name: team}
spec: {hard: {pods: 2}}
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
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
