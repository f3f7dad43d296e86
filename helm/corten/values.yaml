# Unknown keys are refused: see values.schema.json.

global:
  # Takes precedence over image.registry.
  imageRegistry: ""

# The label app.kubernetes.io/name. Fixed after installation.
nameOverride: ""
# Prefix of all object names, at most 40 characters. Default: the release name. Fixed after installation.
fullnameOverride: ""

image:
  # Where you pushed the image of `make package`. Required, here or in global.imageRegistry.
  registry: ""
  repository: corten
  # Default: the chart's appVersion.
  tag: ""
  # sha256:...; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# DNS name or IP address, without port, at which nodes and users reach the API.
# Default: the Service's load balancer or cluster IP. Required with service.type NodePort.
address: ""

service:
  # LoadBalancer, NodePort or ClusterIP.
  type: LoadBalancer
  port: 6443
  # 0 lets the management cluster allocate one.
  nodePort: 0
  annotations: {}

# Networks of the hosted cluster. Fixed after installation.
networks:
  pods: 10.244.0.0/16
  services: 10.96.0.0/16
  # `cni` leaves the pod network to a provider that you install in the hosted cluster.
  plugin: built-in
  # Built-in parts that you replace: services, policies, dns, ingress, load-balancer.
  disable: []

# DNS domain of the management cluster (the one that this chart is installed on). Fixed after installation.
clusterDomain: cluster.local

# The image's user. Set these to null where the platform assigns ids.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

store:
  # 1, 3 or 5. The keeper changes the membership and scales the StatefulSet.
  replicas: 3
  # How long a restarted member must be ready before a rolling update takes the next.
  minReadySeconds: 10
  # required: one member per node. preferred: also runs on fewer nodes than members.
  antiAffinity: required
  # Fixed after installation.
  persistence:
    # claim, hostPath or emptyDir.
    type: claim
    size: 8Gi
    storageClass: ""
    # With type hostPath: must exist on each node and be writable by the pods' user.
    hostPath: /var/lib/corten-hosted
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  # Replaces the default anti-affinity.
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  # Flags of the role's own binary, as in --quota-backend-bytes=8589934592.
  extraArgs: []

apiserver:
  replicas: 3
  # How long a stopping server keeps serving while it is not ready, so that load balancers take it out first.
  shutdownDelaySeconds: 20
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  extraArgs: []

scheduler:
  replicas: 2
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  extraArgs: []

controllers:
  replicas: 2
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  extraArgs: []

keeper:
  # How long after an upgrade `helm rollback` stays possible. Then the store's cluster level rises.
  soak: 24h
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  extraArgs: []

backup:
  enabled: false
  # s3://bucket/prefix, or a directory below /backups together with `volume`.
  to: ""
  every: 6h
  keep: 28
  # A volume source that is mounted at /backups, as in {persistentVolumeClaim: {claimName: backups}}.
  volume: {}
  # A Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, optionally, AWS_REGION.
  credentialsSecret: ""
  # URL of an S3 server other than Amazon's.
  s3Endpoint: ""
  # A new cluster starts from this backup, or from the newest in this directory or prefix. No effect on an existing cluster.
  restoreFrom: ""
  resources:
    requests: {cpu: 10m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  priorityClassName: ""
  extraArgs: []

networkPolicy:
  # Limits ingress to the API port, traffic within the release, and metrics.
  enabled: false
  # NetworkPolicy peers that may scrape metrics.
  metricsFrom: []

metrics:
  # These two need the Prometheus Operator's CRDs.
  podMonitor:
    enabled: false
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}
