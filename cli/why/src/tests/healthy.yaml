# The format is in ../tests.rs.

# One step of a pipeline is done, and the next runs.
# ask: -A
# says: no problem was found
- kind: Pod
  metadata: {name: steps}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a}, {name: b}]}
  status:
    phase: Running
    containerStatuses: [{name: a, state: {terminated: {exitCode: 0}}}, {name: b, ready: true, state: {running: {}}}]

# The startup probe allows 20 minutes, of which 10 have passed.
# ask: -A
# says: no problem was found
- kind: Pod
  metadata: {name: slow}
  spec: {nodeName: h1, containers: [{name: a, startupProbe: {tcpSocket: {port: 80}, failureThreshold: 120}}]}
  status: {phase: Running, containerStatuses: [{name: a, started: false, state: {running: {startedAt: "2026-01-01T11:50:00Z"}}}]}
- {kind: Event, metadata: {name: e}, involvedObject: {uid: slow, fieldPath: "spec.containers{a}"}, reason: Unhealthy, message: "Startup probe failed: refused"}

# A database's operator has Services that are empty on purpose.
# ask: -A
# says: no problem was found
- kind: Service
  metadata: {name: db-ro, ownerReferences: [{apiVersion: example.com/v1, kind: Database, name: db, uid: db, controller: true}]}
  spec: {selector: {role: replica}}
- {kind: Service, metadata: {name: db-config}, spec: {clusterIP: None}}

# The first attempt has failed, and the second runs.
# ask: job/work
# says: no problem was found
- {kind: Job, metadata: {name: work}, spec: {selector: {}, template: {spec: {containers: []}}}, status: {active: 1, failed: 1}}
- kind: Pod
  metadata: {name: first, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: work, uid: work, controller: true}]}
  spec: {nodeName: h1, restartPolicy: Never, containers: [{name: a}]}
  status: {phase: Failed, containerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
- kind: Pod
  metadata: {name: second, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: work, uid: work, controller: true}]}
  spec: {nodeName: h1, containers: []}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}

# A restart long ago is told, but is no problem.
# ask: pod/web
# says: no problem was found
# says: earlier: a exits with code 2
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: a}]}
  status:
    phase: Running
    conditions: [{type: Ready, status: "True"}]
    containerStatuses:
    - {name: a, ready: true, restartCount: 3, state: {running: {}}, lastState: {terminated: {exitCode: 2, finishedAt: "2026-01-01T11:10:00Z"}}}
- {kind: Node, metadata: {name: h1}, status: {conditions: [{type: Ready, status: "True"}]}}
