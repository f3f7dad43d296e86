# The format is in ../tests.rs.

# ask: pod/web
# says: the NFS server 2001:db8::1 refuses connections from h1
# never says: still starting
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, nfs: {server: "2001:db8::1", path: /x}}]}
  status: {phase: Pending}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'MountVolume.SetUp failed for volume "v" : NFS share "[2001:db8::1]:/x": the server refuses connections'

# ask: pod/web
# says: h1 has no NFS client
# says: nfs-common
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, nfs: {server: nas, path: /x}}]}
  status: {phase: Pending}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'NFS share "nas:/x": the node lacks mount.nfs, which is in the package nfs-common or nfs-utils'

# A pod stays Ready while its writes wait for the server.
# ask: pod/web
# says: the NFS server nas does not answer h1
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, nfs: {server: nas, path: /x}}]}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: VolumeConditionAbnormal
  lastTimestamp: "2026-01-01T11:56:00Z"
  message: 'NFS share "nas:/x": the server does not answer'

# The server is back.
# ask: pod/web
# never says: NFS
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, nfs: {server: nas, path: /x}}]}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: VolumeConditionAbnormal
  lastTimestamp: "2026-01-01T11:58:00Z"
  message: 'NFS share "nas:/x": the server does not answer'
- kind: Event
  metadata: {name: f}
  involvedObject: {uid: web}
  reason: VolumeConditionNormal
  lastTimestamp: "2026-01-01T11:59:00Z"
  message: The pod's NFS shares work again

# A warning that the node has not repeated is over.
# ask: pod/web
# never says: NFS
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, nfs: {server: nas, path: /x}}]}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: VolumeConditionAbnormal
  lastTimestamp: "2026-01-01T11:40:00Z"
  message: 'NFS share "nas:/x": the server does not answer'

# A process with unwritten data outlives SIGKILL, and the server is the cause of that.
# ask: pod/web
# says: the NFS server nas does not answer h1
# says: has not exited after SIGKILL
- kind: Pod
  metadata: {name: web, deletionTimestamp: "2026-01-01T11:58:34Z", deletionGracePeriodSeconds: 1}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: VolumeConditionAbnormal
  lastTimestamp: "2026-01-01T11:58:00Z"
  message: 'NFS share "nas:/x": the server does not answer'
- kind: Event
  metadata: {name: f}
  involvedObject: {uid: web}
  reason: FailedKillPod
  lastTimestamp: "2026-01-01T11:59:30Z"
  message: 'container "web" has not exited after SIGKILL: a process of it waits in the kernel'
