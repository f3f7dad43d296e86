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
