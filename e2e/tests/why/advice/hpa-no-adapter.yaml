# The autoscaler uses an external metric, and the server of its adapter was deleted.
#
# in memory: apiserver
# after: kubectl wait apiservice/v1beta1.external.metrics.k8s.io --for=condition=Available=False
# ask: hpa/web
# cause: NoMetrics
# says: need an adapter
# shows: monitoring/adapter   False
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.external.metrics.k8s.io}
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {namespace: monitoring, name: adapter}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 3
  metrics:
  - {type: External, external: {metric: {name: queue}, target: {type: Value, value: "10"}}}
status:
  desiredReplicas: 1
  conditions: [{type: ScalingActive, status: "False", reason: FailedGetExternalMetric}]
