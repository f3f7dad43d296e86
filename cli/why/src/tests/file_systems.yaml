# The format is in ../tests.rs.

# ask: pod/web
# says: the file system at /mnt/nfs of h1 does not answer
# never says: still starting
# never says: DirectoryOrCreate
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}], volumes: [{name: v, hostPath: {path: /mnt/nfs, type: Directory}}]}
  status: {phase: Pending}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedMount
  message: 'MountVolume.SetUp failed for volume "v" : the file system at "/mnt/nfs" does not answer'

# A mount that hangs when a container restarts.
# ask: pod/web
# says: the file system at /mnt/nfs of h1 does not answer
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: [{name: web}]}
  status:
    phase: Running
    containerStatuses:
    - name: web
      restartCount: 1
      state: {waiting: {reason: CreateContainerError, message: 'the file system at "/mnt/nfs" does not answer'}}

# ask: pod/web
# says: slow or stuck work on /mnt/nfs of h1
# never says: --now
- kind: Pod
  metadata: {name: web, deletionTimestamp: "2026-01-01T11:58:34Z", deletionGracePeriodSeconds: 1}
  spec: {nodeName: h1, containers: [{name: web}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: WaitingForFileSystem
  message: still waiting for the file system at "/mnt/nfs" in order to unmount a volume

# ask: pod/web
# says: its container web cannot be killed
# never says: --now
# never says: grace period of 1s
- kind: Pod
  metadata: {name: web, deletionTimestamp: "2026-01-01T11:58:34Z", deletionGracePeriodSeconds: 1}
  spec: {nodeName: h1, containers: [{name: web}]}
- kind: Event
  metadata: {name: e}
  involvedObject: {uid: web}
  reason: FailedKillPod
  message: 'container "web" has not exited after SIGKILL: a process of it waits in the kernel'

# A grace period that is over cannot be cut short.
# ask: pod/web
# says: its grace period is over
# never says: --now
- kind: Pod
  metadata: {name: web, deletionTimestamp: "2026-01-01T11:58:34Z", deletionGracePeriodSeconds: 1}
  spec: {nodeName: h1, containers: [{name: web}]}

# ask: node/h1
# says: the disk /dev/vdb on /var of h1 is read-only
- kind: Node
  metadata: {name: h1}
  status: {conditions: [{type: Ready, status: "False", message: 'the disk of "/var/lib/corten/node" (/dev/vdb on /var) is read-only'}]}

# ask: node/h1
# says: the disk /dev/vdc on /var/log of h1 is full
- kind: Node
  metadata: {name: h1}
  status:
    conditions:
    - {type: Ready, status: "True"}
    - {type: DiskPressure, status: "True", message: 'node agent has disk pressure: the disk of "/var/log/pods" (/dev/vdc on /var/log) is full'}
