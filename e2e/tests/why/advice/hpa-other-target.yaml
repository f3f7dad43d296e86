# The autoscaler was copied from another application, with the name of its target.
#
# ask: hpa/web
# cause: ScaleTargetUnusable
# fill: NAME=web
# says: <NAME>
# works: kubectl wait hpa/web --for=condition=AbleToScale --timeout=0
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
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: accounting}
  maxReplicas: 3
  metrics:
  - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Gi}}}
