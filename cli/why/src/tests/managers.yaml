# The format is in ../tests.rs.

# A fix for an object of Flux goes to the Kustomization's source.
# ask: deployment/web
# says: deployment/web belongs to Flux's Kustomization apps, so make the change in the source
# says: it may soon be undone
- {kind: Kustomization, metadata: {name: apps}}
- kind: Deployment
  metadata: {name: web, labels: {kustomize.toolkit.fluxcd.io/name: apps, kustomize.toolkit.fluxcd.io/namespace: shop}}
  spec: {replicas: 0, selector: {}, template: {spec: {containers: []}}}

# The labels of a Kustomization or release that is gone do not count.
# ask: deployment/web
# never says: belongs to
- kind: Deployment
  metadata:
    name: web
    labels: {kustomize.toolkit.fluxcd.io/name: apps, kustomize.toolkit.fluxcd.io/namespace: shop}
    annotations: {meta.helm.sh/release-name: store, meta.helm.sh/release-namespace: shop}
  spec: {replicas: 0, selector: {}, template: {spec: {containers: []}}}

# An operator's object is changed at the top of the chain of managers.
# ask: deployment/web
# says: belongs to widget.example.com/blue, which belongs to Argo CD's Application store
- {kind: Widget, metadata: {name: blue, annotations: {argocd.argoproj.io/tracking-id: "store:example.com/Widget:shop/blue"}}}
- kind: Deployment
  metadata: {name: web, ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: blue, uid: blue, controller: true}]}
  spec: {replicas: 0, selector: {}, template: {spec: {containers: []}}}

# An install that never ended is not cured by an uninstall, which would delete claims.
# ask: -A
# says: the install of the Helm release store has not ended
# never says: uninstall
- {kind: Secret, metadata: {name: v1, labels: {owner: helm, name: store, version: "1", status: pending-install}}}

# An upgrade that may still be running is no problem yet, but the answer names it.
# ask: -A
# says: no problem was found
# says: intended or in progress: secret/v2 in shop (ReleasePending)
- {kind: Secret, metadata: {name: v1, labels: {owner: helm, name: store, version: "1", status: deployed}}}
- kind: Secret
  metadata: {name: v2, creationTimestamp: "2026-01-01T11:59:00Z", labels: {owner: helm, name: store, version: "2", status: pending-upgrade}}

# The old pod's node is cordoned, so a new pod could not take its place.
# ask: deployment/web
# never says: maxSurge
- {kind: Node, metadata: {name: h1}, spec: {unschedulable: true}}
- kind: Deployment
  metadata: {name: web, annotations: {deployment.kubernetes.io/revision: "2"}}
  spec: {replicas: 1, selector: {}, template: &template {spec: {containers: []}}}
  status: {availableReplicas: 1}
- kind: ReplicaSet
  metadata: {name: old, ownerReferences: &owner [{apiVersion: apps/v1, kind: Deployment, name: web, uid: web, controller: true}]}
  spec: {selector: {}, template: *template}
  status: {replicas: 1, availableReplicas: 1}
- kind: ReplicaSet
  metadata: {name: new, ownerReferences: *owner, annotations: {deployment.kubernetes.io/revision: "2"}}
  spec: {selector: {}, template: *template}
  status: {replicas: 1}
- kind: Pod
  metadata: {name: old-a, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: old, uid: old, controller: true}]}
  spec: {nodeName: h1, containers: []}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
- kind: Pod
  metadata: {name: new-a, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: new, uid: new, controller: true}]}
  spec: {containers: []}
  status: {conditions: [{type: PodScheduled, status: "False", message: "0/2 nodes are available. Node by node: h2 (cpu wants 2, free 1 of 4)."}]}

# A kind without rules says so.
# ask: configmap/settings
# says: not covered: its content, because there are no rules for the kind ConfigMap
- {kind: ConfigMap, metadata: {name: settings}}
