# The node asks for version 4 of NFS, and the server has only version 3.
#
# in memory: apiserver
# before: files/nfs-server.sh 16
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# ask: pod/web
# cause: NfsShareRefused
# shows: 100003  3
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
  volumes: [{name: data, nfs: {server: 198.51.100.17, path: /media}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: nfs-version, name: web}
type: Warning
reason: FailedMount
message: >-
  MountVolume.SetUp failed for volume "data" : NFS share "198.51.100.17:/media": the server does not offer this version or
  transport of NFS
