# A tool keeps applying one replica, and the autoscaler keeps its minimum of two.
#
# after: for round in 1 2; do kubectl wait deployment/web --for jsonpath={.spec.replicas}=2 --timeout 120s; kubectl scale deployment/web --replicas 1; done
# after: kubectl wait deployment/web --for jsonpath={.spec.replicas}=2 --timeout 120s
# ask: deployment/web
# cause: CompetingWriters
# says: Remove `replicas` from the manifest
# works: ! kubectl get hpa web
# fix: kubectl delete hpa web
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        resources: {requests: {cpu: 10m}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 2
