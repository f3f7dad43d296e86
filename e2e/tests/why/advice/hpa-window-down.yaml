# The user expects idle pods to go at once, and the autoscaler waits five minutes.
#
# after: kubectl rollout status deployment/web
# ask: hpa/web
# cause: Stabilizing
# severity: Expected
# says: scaleDown
# works: kubectl wait deployment/web --for=jsonpath={.status.replicas}=1 --timeout=0
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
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
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 3
  metrics:
  - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Gi}}}
