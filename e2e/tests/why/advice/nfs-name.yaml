# The share names a Service, which the node's host cannot resolve.
#
# in memory: apiserver
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# ask: pod/web
# cause: NfsServerDown
# shows: nameserver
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
  volumes: [{name: data, nfs: {server: nas.storage.svc.cluster.local, path: /media}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: nfs-name, name: web}
type: Warning
reason: FailedMount
message: >-
  MountVolume.SetUp failed for volume "data" : NFS share "nas.storage.svc.cluster.local:/media": the node cannot resolve
  the server's name
