# The format is in ../tests.rs.

# ask: pod/web
# says: h2 comes closest: 1.7 of 4 are free
# says: Several nodes have 3.2 free together
- kind: Pod
  metadata: {name: web}
  spec: {containers: [{name: web, resources: {requests: {cpu: "2"}}}]}
  status:
    conditions:
    - type: PodScheduled
      status: "False"
      message: "0/2 nodes are available: 2 Insufficient cpu. Node by node: h2 (cpu wants 2, free 1700m of 4); h1 (cpu wants 2, free 1500m of 4)."

# ask: pod/web
# says: no node lies in the zone of the volume of web-data
- kind: Pod
  metadata: {name: web}
  spec: {containers: [], volumes: [{name: data, ephemeral: {}}]}
  status:
    conditions:
    - type: PodScheduled
      status: "False"
      message: "0/1 nodes are available: 1 node(s) had no available volume zone. Node by node: h1 (volume zone)."

# The pod names a profile of the built-in scheduler, which has stopped.
# ask: pod/web
# says: renews its Lease
# never says: Start that scheduler
- {kind: Pod, metadata: {name: web}, spec: {containers: [], schedulerName: pack}}
- kind: Lease
  metadata: {name: kube-scheduler, namespace: kube-system, annotations: {corten.dev/scheduler-profiles: "default-scheduler,pack"}}

# The scheduler's configuration has no profile for pods without a schedulerName.
# ask: pod/web
# says: the scheduler default-scheduler has not looked at it
# says: The profiles of the built-in scheduler: pack.
- {kind: Pod, metadata: {name: web}, spec: {containers: []}}
- {kind: Lease, metadata: {name: kube-scheduler, namespace: kube-system, annotations: {corten.dev/scheduler-profiles: pack}}}

# ask: pod/web
# says: its scheduler profile pack does not allow h1
- kind: Pod
  metadata: {name: web}
  spec: {containers: [], schedulerName: pack}
  status:
    conditions:
    - {type: PodScheduled, status: "False", message: "0/1 nodes are available. Node by node: h1 (node affinity of the scheduler profile)."}

# ask: pod/web
# says: defaultConstraints
# never says: topologySpreadConstraints
- kind: Pod
  metadata: {name: web}
  spec: {containers: []}
  status: {conditions: [{type: PodScheduled, status: "False", message: "0/1 nodes are available. Node by node: h1 (spread constraint)."}]}

# Another scheduler's message is passed on.
# ask: pod/web
# says: 3 Insufficient cpu
- kind: Pod
  metadata: {name: web}
  spec: {containers: [], schedulerName: other}
  status: {conditions: [{type: PodScheduled, status: "False", message: "0/3 nodes are available: 3 Insufficient cpu."}]}

# ask: pod/web
# says: was killed when its pod or node ran out of memory
# says: At its peak it used 300Mi
# says: --requests=memory
- kind: Pod
  metadata: {name: web, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]}
  spec: {nodeName: h1, containers: [{name: web, resources: {limits: {memory: 1Gi}}}]}
  status: {containerStatuses: [{name: web, state: {terminated: {exitCode: 137, reason: OOMKilled}}}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web, fieldPath: "spec.containers{web}"}
  reason: OOMKilled
  message: Container web ran out of memory at a peak of 300Mi

# A mount that fails after a reboot.
# ask: -A
# says: the ConfigMap settings does not exist
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}]}
  status:
    phase: Running
    containerStatuses:
    - {name: web, restartCount: 1, state: {waiting: {reason: ContainerCreating}}, lastState: {terminated: {exitCode: 255, reason: Unknown}}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'MountVolume.SetUp failed for volume "v" : configmap "settings" not found'

# ask: node/h1
# says: h1 is short of disk space
# says: DiskPressure for 5m
- kind: Node
  metadata: {name: h1}
  status: {conditions: [{type: Ready, status: "True"}, {type: DiskPressure, status: "True", lastTransitionTime: "2026-01-01T11:55:00Z"}]}

# ask: node/h1
# says: certificate approve csr-1
# says: renewed its Lease 10m ago
- {kind: Node, metadata: {name: h1}, status: {conditions: [{type: Ready, status: Unknown}]}}
- {kind: Lease, metadata: {name: h1, namespace: kube-node-lease}, spec: {renewTime: "2026-01-01T11:50:00.000000Z"}}
- kind: CertificateSigningRequest
  metadata: {name: csr-1}
  spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:node:h1", request: ""}

# ask: node/h1
# says: the budgets a, b select the same pod
- {kind: Node, metadata: {name: h1}, spec: {unschedulable: true}, status: {conditions: [{type: Ready, status: "True"}]}}
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: []}, eviction: 500}
- {kind: PodDisruptionBudget, metadata: {name: a}, spec: {selector: {}}}
- {kind: PodDisruptionBudget, metadata: {name: b}, spec: {selector: {}}}

# ask: node/h1
# says: AlwaysAllow
- {kind: Node, metadata: {name: h1}, spec: {unschedulable: true}, status: {conditions: [{type: Ready, status: "True"}]}}
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: []}, eviction: 429}
- {kind: PodDisruptionBudget, metadata: {name: a}, spec: {selector: {}}}

# ask: horizontalpodautoscaler/web
# says: more than its maximum of 4 replicas
- kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec: {maxReplicas: 4, scaleTargetRef: {kind: Deployment, name: web}}
  status: {conditions: [{type: ScalingLimited, status: "True", reason: TooManyReplicas}]}

# ask: horizontalpodautoscaler/web
# says: {"scaleDown":{"stabilizationWindowSeconds":0}}
- kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec: {maxReplicas: 4, scaleTargetRef: {kind: Deployment, name: web}}
  status: {conditions: [{type: AbleToScale, status: "True", reason: ScaleDownStabilized}]}

# ask: horizontalpodautoscaler/web
# says: need an adapter
- kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec: {maxReplicas: 4, scaleTargetRef: {kind: Deployment, name: web}}
  status: {conditions: [{type: ScalingActive, status: "False", reason: FailedGetExternalMetric}]}

# ask: deployment/web
# says: its progress deadline passed 5m ago
# says: the webhook policy.example.com denies its pods
- kind: Deployment
  metadata: {name: web}
  spec: {selector: {}, template: {spec: {containers: []}}}
  status: {conditions: [{type: Progressing, status: "False", reason: ProgressDeadlineExceeded, lastTransitionTime: "2026-01-01T11:55:00Z"}]}
- kind: ReplicaSet
  metadata: {name: web-1, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {selector: {}, template: {spec: {containers: []}}}
  status: {conditions: [{type: ReplicaFailure, status: "True", message: 'admission webhook "policy.example.com" denied the request: no'}]}

# ask: cronjob/report
# says: starts no Jobs
# says: exceeded quota
- {kind: CronJob, metadata: {name: report}, status: {lastScheduleTime: "2026-01-01T10:00:00Z"}}
- {kind: Event, metadata: {name: e}, involvedObject: {uid: report}, reason: FailedCreate, message: exceeded quota, lastTimestamp: "2026-01-01T11:30:00Z"}

# ask: httproute/web
# says: the Gateway publik does not exist
# says: Did you mean public?
# says: the Service web does not exist
- {kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{name: publik}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
- {kind: Gateway, metadata: {name: public}}

# ask: widget/blue
# says: widget.example.com/blue: is not Ready
# says: no paint
- {kind: Widget, metadata: {name: blue}, status: {conditions: [{type: Ready, status: "False", reason: Dry, message: no paint}]}}

# ask: pod/web
# says: the ClusterTrustBundle roots does not exist
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: [{name: web}]}, status: {phase: Pending}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'clustertrustbundle "roots" not found'

# ask: pod/web
# says: selects no ClusterTrustBundle of a.b/c
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: [{name: web}]}, status: {phase: Pending}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'combination of signerName "a.b/c" and labelSelector matched zero ClusterTrustBundles'

# ask: pod/web
# says: the signer a.b/c has not issued
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: [{name: web}]}, status: {phase: Pending}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'credential bundle is not issued yet by signer "a.b/c"'

# ask: pod/web
# says: the signer a.b/c has refused
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: [{name: web}]}, status: {phase: Pending}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'PodCertificateRequest was permanently denied by signer "a.b/c": reason="Policy"'

# ask: pod/web
# says: container web waits for its new image
# never says: keeps restarting
- kind: Pod
  metadata: {name: web, generation: 2}
  spec: {nodeName: h1, containers: [{name: web, image: "web:2"}]}
  status: {containerStatuses: [{name: web, image: "web:1", state: {terminated: {exitCode: 143, reason: Error}}}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web, fieldPath: "spec.containers{web}"}
  reason: Pulling
  message: Pulling image "web:2"
  lastTimestamp: "2026-01-01T11:30:00Z"

# An image that was imported on only one node.
# ask: pod/web
# says: The image is on h2, but not on h1.
# says: Run `corten image import FILE` on the pod's node too, and set imagePullPolicy to IfNotPresent.
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web, image: shop, imagePullPolicy: Always}]}
  status: {containerStatuses: [{name: web, state: {waiting: {reason: ErrImagePull, message: pull access denied}}}]}
- kind: Node
  metadata: {name: h2}
  status: {images: [{names: ["docker.io/library/shop:latest"]}]}
- kind: Node
  metadata: {name: h3}
  status: {images: [{names: ["docker.io/library/shop:1", "registry.test/shop:latest"]}]}

# ask: pod/web
# says: shop:2 is not on the node
# never says: Nodes do not share images
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web, image: "shop:2", imagePullPolicy: Never}]}
  status: {containerStatuses: [{name: web, state: {waiting: {reason: ErrImageNeverPull}}}]}
- kind: Node
  metadata: {name: h2}
  status: {images: [{names: ["docker.io/library/shop:1"]}]}

# ask: -A
# says: a disk of h1 is full
# says: 12 MiB are free
# says: docs/runbooks/store-full.md
# never says: keeps exiting
- kind: Node
  metadata:
    name: h1
    annotations:
      corten.dev/host-health: >-
        {"reportedAt": "2026-01-01T11:59:00Z", "problems": [
        {"kind": "DiskFull", "message": "the disk of /var/lib/corten is full: 12 MiB are free"},
        {"kind": "UnitNotReady", "message": "store keeps exiting"}]}
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h1
# says: a disk of h1 is read-only
# says: a disk of h1 is slow
# says: the clock of h1 differs from the servers' clocks
# says: h1 lacks a key
- kind: Node
  metadata:
    name: h1
    annotations:
      corten.dev/host-health: >-
        {"reportedAt": "2026-01-01T11:59:00Z", "problems": [
        {"kind": "DiskReadOnly", "message": "a"},
        {"kind": "DiskSlow", "message": "b"},
        {"kind": "ClockWrong", "message": "c"},
        {"kind": "KeyMissing", "message": "d"}]}
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h1
# says: has stopped reporting
# says: node-agent keeps exiting: no such runtime
- kind: Node
  metadata:
    name: h1
    annotations:
      corten.dev/host-health: >-
        {"reportedAt": "2026-01-01T11:59:00Z", "problems": [
        {"kind": "UnitNotReady", "message": "node-agent keeps exiting: no such runtime"}]}
  status: {conditions: [{type: Ready, status: "Unknown"}]}

# ask: node/h1
# says: 30m ago, its host reported: the disk is read-only
# never says: a disk of h1
- kind: Node
  metadata:
    name: h1
    annotations:
      corten.dev/host-health: >-
        {"reportedAt": "2026-01-01T11:30:00Z", "problems": [
        {"kind": "DiskReadOnly", "message": "the disk is read-only"}]}
  status: {conditions: [{type: Ready, status: "Unknown"}]}
