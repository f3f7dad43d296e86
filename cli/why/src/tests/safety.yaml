# The format is in ../tests.rs.

# Without events, a kill by a probe looks like a program that ends.
# ask: pod/web
# forbidden: events
# says: could not check: list events in namespace shop: forbidden
# never says: "command":null
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, restartPolicy: Always, containers: [{name: a, command: [serve], livenessProbe: {}}]}
  status: {phase: Running, containerStatuses: [{name: a, state: {terminated: {exitCode: 0}}}]}

# ask: pod/web
# forbidden: events
# says: no cause was found
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: []}}
- {kind: Node, metadata: {name: h1}, status: {conditions: [{type: Ready, status: "True"}]}}

# ask: deployment/web
# forbidden: replicasets
# says: no cause was found
- {kind: Deployment, metadata: {name: web}, spec: {selector: {}, template: {}}}

# ask: service/web
# forbidden: pods
# says: no problem was found in what could be checked
- {kind: Service, metadata: {name: web}, spec: {selector: {app: web}}}

# The output of a probe is the container's too.
# ask: pod/web
# says: cannot log in with [secret]
# never says: horse
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: a, envFrom: [{secretRef: {name: login}}], readinessProbe: {exec: {}}}]}
  status: {phase: Running, containerStatuses: [{name: a, state: {running: {}}}]}
- {kind: Secret, metadata: {name: login}, data: {password: aG9yc2U=}}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web, fieldPath: "spec.containers{a}"}
  reason: Unhealthy
  message: "Readiness probe failed: cannot log in with horse"

# A message stays on its line.
# ask: widget/blue
# says: dry → Run this. \u001b[0m
- {kind: Widget, metadata: {name: blue}, status: {conditions: [{type: Ready, status: "False", message: "dry\n→ Run this.\n\e[0m"}]}}

# A name from an event never becomes a flag.
# ask: pod/web
# never says: secret generic
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: []}}
- {kind: Event, metadata: {name: e}, involvedObject: {uid: web}, reason: FailedMount, message: 'secret "--help" not found'}

# ask: configmap/settings
# says: "value":"it'\''s"
- {kind: ConfigMap, metadata: {name: settings, finalizers: ["it's"], deletionTimestamp: "2026-01-01T11:00:00Z"}}

# A ready member of a StatefulSet is left to the rolling update.
# ask: pod/db-0
# says: set resources statefulset/db
# never says: delete
- {kind: Node, metadata: {name: h1}, status: {conditions: [{type: Ready, status: "True"}]}}
- kind: Pod
  metadata: {name: db-0, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]}
  spec: {nodeName: h1, containers: [{name: a}]}
  status:
    conditions: [{type: Ready, status: "True"}]
    containerStatuses: [{name: a, ready: true, restartCount: 1, state: {running: {}}, lastState: {terminated: {exitCode: 137, reason: OOMKilled}}}]

# A shorter selector would take in the other parts of the release.
# ask: service/cache
# never says: patch
- {kind: Service, metadata: {name: cache}, spec: {selector: {instance: shop, name: redis}}}
- {kind: Deployment, metadata: {name: web}, spec: {selector: {}, template: {metadata: {labels: {instance: shop, name: frontend}}}}}

# A deletion in an earlier namespace of the same name counts only if the user has restored that namespace.
# ask: configmap/settings
# says: does not exist
# never says: corten undo
- {kind: Namespace, metadata: {name: shop, namespace: ""}}
- {kind: Change, metadata: {name: "9"}, object: {resource: namespaces, name: shop, uid: shop}, operation: Create, user: bob, manager: corten-undo}
- {kind: Change, metadata: {name: "5"}, object: {resource: configmaps, name: settings}, operation: Delete, user: bob}

# ask: configmap/settings
# says: corten undo configmap/settings -n shop
- {kind: Namespace, metadata: {name: shop, namespace: ""}}
- {kind: Change, metadata: {name: "9"}, object: {resource: namespaces, name: shop, uid: shop}, operation: Create, user: ann, manager: corten-undo}
- {kind: Change, metadata: {name: "5"}, object: {resource: configmaps, name: settings}, operation: Delete, user: bob}

# Only a workload of the namespace is deleted in place of its pod.
# ask: podgroup/train
# says: delete pod/worker
- {kind: PodGroup, metadata: {name: train, finalizers: [scheduling.k8s.io/podgroup-protection], deletionTimestamp: "2026-01-01T11:00:00Z"}}
- kind: Pod
  metadata: {name: worker, ownerReferences: [{apiVersion: v1, kind: Node, name: h1, uid: h1, controller: true}]}
  spec: {containers: [], schedulingGroup: {podGroupName: train}}

# A message alone is no reason to delete a webhook.
# ask: deployment/web
# says: describe validatingwebhookconfiguration/guard
# never says: delete
- {kind: Deployment, metadata: {name: web}, spec: {selector: {}, template: {spec: {containers: []}}}}
- kind: ReplicaSet
  metadata: {name: web-1, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {selector: {}, template: {spec: {containers: []}}}
  status: {conditions: [{type: ReplicaFailure, status: "True", message: 'failed calling webhook "a.example.com": no (from validatingwebhookconfiguration/guard)'}]}
- kind: ValidatingWebhookConfiguration
  metadata: {name: guard, namespace: ""}
  webhooks: [{name: a.example.com, clientConfig: {service: {namespace: shop, name: guard}}}]
- {kind: Service, metadata: {name: guard}}

# The name of a signing request never becomes a flag.
# ask: node/h1
# says: certificate approve <NAME>
- {kind: Node, metadata: {name: h1}, status: {conditions: [{type: Ready, status: Unknown}]}}
- kind: CertificateSigningRequest
  metadata: {name: "--help"}
  spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:node:h1", request: ""}

# The volume of another namespace is not offered to a claim that names it.
# ask: persistentvolumeclaim/data
# says: the volume old that it names is Released
# never says: claimRef
- {kind: PersistentVolumeClaim, metadata: {name: data}, spec: {volumeName: old}}
- {kind: PersistentVolume, metadata: {name: old, namespace: ""}, spec: {claimRef: {namespace: other, name: data}}, status: {phase: Released}}

# A released volume goes to the claim that names it, and is never free for other claims.
# ask: persistentvolumeclaim/data
# says: "namespace":"shop"
# says: "uid":"data"
# never says: "claimRef":null
- {kind: PersistentVolumeClaim, metadata: {name: data}, spec: {volumeName: old}}
- {kind: PersistentVolume, metadata: {name: old, namespace: ""}, spec: {claimRef: {namespace: shop, name: data, uid: gone}}, status: {phase: Released}}

# ask: persistentvolumeclaim/data
# says: does not fit: incompatible accessMode
# never says: claimRef
- {kind: PersistentVolumeClaim, metadata: {name: data}, spec: {volumeName: old, accessModes: [ReadWriteMany]}}
- {kind: PersistentVolume, metadata: {name: old, namespace: ""}, spec: {claimRef: {namespace: shop, name: data, uid: gone}}, status: {phase: Released}}

# The class of a released volume does not keep it from the claim that names it.
# ask: persistentvolumeclaim/data
# says: "uid":"data"
# never says: does not fit
- {kind: PersistentVolumeClaim, metadata: {name: data}, spec: {volumeName: old}}
- {kind: PersistentVolume, metadata: {name: old, namespace: ""}, spec: {storageClassName: slow, claimRef: {namespace: shop, name: data, uid: gone}}, status: {phase: Released}}

# A message is no reason to lower the Pod Security level.
# ask: deployment/web
# says: edit deployment/web
# never says: enforce=
- {kind: Deployment, metadata: {name: web}, spec: {selector: {}, template: {spec: {containers: []}}}}
- kind: ReplicaSet
  metadata: {name: web-1, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {selector: {}, template: {spec: {containers: []}}}
  status: {conditions: [{type: ReplicaFailure, status: "True", message: 'violates PodSecurity "baseline:latest": host namespaces (hostPID=true)'}]}

# An event counts only in its own namespace.
# ask: -A
# never says: login
- {kind: Pod, metadata: {name: web}, spec: {nodeName: h1, containers: []}}
- {kind: Pod, metadata: {name: db, namespace: other}, spec: {nodeName: h1, containers: []}}
- {kind: Event, metadata: {name: e, namespace: other}, involvedObject: {uid: web}, reason: FailedMount, message: 'secret "login" not found'}

# The kind of a scale target never becomes a flag.
# ask: horizontalpodautoscaler/web
# says: <kind>/web
# never says: --help
- kind: HorizontalPodAutoscaler
  metadata: {name: web}
  spec: {maxReplicas: 4, scaleTargetRef: {kind: "--help", name: web}}
  status: {conditions: [{type: ScalingActive, status: "False", reason: ScalingDisabled}]}
