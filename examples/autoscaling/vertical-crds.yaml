# Turns on Corten's VerticalPodAutoscaler controller: docs/guides/autoscaling.md.
# Do not apply this where upstream's autoscaler is installed, which brings its own definitions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: verticalpodautoscalercheckpoints.autoscaling.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, a subset of upstream's API"}
spec:
  group: autoscaling.k8s.io
  scope: Namespaced
  names: {kind: VerticalPodAutoscalerCheckpoint, plural: verticalpodautoscalercheckpoints, shortNames: [vpacheckpoint]}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: The usage history of one container of an autoscaler's target.
          type: object
          properties:
            spec: {type: object, properties: {vpaObjectName: {type: string}, containerName: {type: string}}}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true, x-kubernetes-map-type: atomic}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: verticalpodautoscalers.autoscaling.k8s.io
  labels: {corten.dev/controller: vertical-pod-autoscaler}
  annotations: {api-approved.kubernetes.io: "unapproved, a subset of upstream's API"}
spec:
  group: autoscaling.k8s.io
  scope: Namespaced
  names: {kind: VerticalPodAutoscaler, plural: verticalpodautoscalers, shortNames: [vpa]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Mode, type: string, jsonPath: .spec.updatePolicy.updateMode}
        - {name: CPU, type: string, jsonPath: ".status.recommendation.containerRecommendations[0].target.cpu"}
        - {name: Mem, type: string, jsonPath: ".status.recommendation.containerRecommendations[0].target.memory"}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: Fits the requests of a workload's running pods to their usage.
          type: object
          required: [spec]
          properties:
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              required: [targetRef]
              properties:
                targetRef:
                  description: A DaemonSet, or anything with a scale subresource.
                  type: object
                  required: [kind, name]
                  properties: {apiVersion: {type: string}, kind: {type: string}, name: {type: string}}
                recommenders:
                  description: With any name other than "default", Corten ignores this object.
                  type: array
                  items: {type: object, required: [name], properties: {name: {type: string}}}
                updatePolicy:
                  type: object
                  properties:
                    updateMode:
                      description: Off and Recreate only recommend. Initial resizes new pods once. The others resize in place.
                      type: string
                      enum: ["Off", Initial, InPlace, InPlaceOrRecreate, Auto, Recreate]
                    minReplicas:
                      description: Pods needed for a resize that restarts a container. Default 2.
                      type: integer
                      minimum: 1
                resourcePolicy:
                  type: object
                  properties:
                    containerPolicies:
                      type: array
                      items:
                        type: object
                        required: [containerName]
                        properties:
                          containerName: {type: string, description: "A name, or * for all others."}
                          mode: {type: string, enum: [Auto, "Off"]}
                          controlledResources: {type: array, items: {type: string, enum: [cpu, memory]}}
                          controlledValues: {type: string, enum: [RequestsAndLimits, RequestsOnly]}
                          minAllowed: &quantities
                            type: object
                            additionalProperties:
                              x-kubernetes-int-or-string: true
                              pattern: '^[0-9]+(\.[0-9]+)?([mkMGTPE]|[KMGTPE]i)?$'
                          maxAllowed: *quantities
