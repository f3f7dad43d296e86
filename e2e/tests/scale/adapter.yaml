# A custom resource with a scale subresource, and an autoscaler for it on the metrics of adapter.py.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pools.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Pool, plural: pools}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
      subresources:
        scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .spec.selector}
---
apiVersion: example.com/v1
kind: Pool
metadata: {name: workers}
spec: {size: 1, selector: run=worker}
status: {size: 1}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: workers}
spec:
  scaleTargetRef: {apiVersion: example.com/v1, kind: Pool, name: workers}
  maxReplicas: 10
  metrics:
    - type: Pods
      pods: {metric: {name: sessions}, target: {type: AverageValue, averageValue: 10}}
    - type: Object
      object:
        describedObject: {apiVersion: networking.k8s.io/v1, kind: Ingress, name: shop}
        metric: {name: requests, selector: {matchLabels: {verb: GET}}}
        target: {type: Value, value: 10}
    - type: Object
      object:
        describedObject: {apiVersion: v1, kind: Namespace, name: other}
        metric: {name: errors}
        target: {type: Value, value: 10}
    - type: External
      external:
        metric: {name: backlog, selector: {matchLabels: {queue: orders}}}
        target: {type: AverageValue, averageValue: 10}
