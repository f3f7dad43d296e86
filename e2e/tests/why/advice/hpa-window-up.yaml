# The autoscaler waits an hour before it adds a pod.
#
# ask: hpa/web
# cause: Stabilizing
# severity: Expected
# says: scaleUp
# works: kubectl wait statefulset/web --for=jsonpath={.status.readyReplicas}=2 --timeout=0
apiVersion: apps/v1
kind: StatefulSet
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
        # Only the first pod has a load, so two pods are enough.
        command: [sh, -c, '[ $HOSTNAME != web-0 ] || head -c 30000000 /dev/zero > /dev/shm/cache; exec sleep 9999']
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: web}
  maxReplicas: 3
  metrics:
  - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 22Mi}}}
  behavior: {scaleUp: {stabilizationWindowSeconds: 3600}}
