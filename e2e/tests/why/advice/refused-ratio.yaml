# The limit is more times the request than the namespace's LimitRange allows.
#
# ask: deployment/web
# cause: LimitRange
# shows: Max Limit/Request Ratio
# shows: memory
apiVersion: v1
kind: LimitRange
metadata: {name: ratio}
spec: {limits: [{type: Container, maxLimitRequestRatio: {memory: 2}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        resources: {requests: {memory: 16Mi}, limits: {memory: 128Mi}}
