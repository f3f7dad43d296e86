# The NFS server was not started.
#
# in memory: apiserver
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# ask: pod/web
# cause: NfsServerDown
# exits: 1
# shows: Connection refused
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  nodeName: h1
  volumes: [{name: data, nfs: {server: 127.0.0.2, path: /media}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: nfs-down, name: web}
type: Warning
reason: FailedMount
message: >-
  MountVolume.SetUp failed for volume "data" : NFS share "127.0.0.2:/media": the server refuses connections
