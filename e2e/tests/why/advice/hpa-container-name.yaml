# The metric names a container that the pods do not have.
#
# after: kubectl rollout status deployment/web
# after: until kubectl top pods | grep web-; do sleep 2; done
# ask: hpa/web
# cause: NoMetrics
# severity: Expected
# shows: MEMORY
# shows: server
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: server
        image: corten/demo:1
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 3
  metrics:
  - {type: ContainerResource, containerResource: {name: memory, container: app, target: {type: AverageValue, averageValue: 1Gi}}}
