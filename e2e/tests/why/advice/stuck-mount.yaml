# The server of a share that the host has mounted was switched off.
#
# in memory: apiserver
# before: mkdir media; ssh h1 mount -t tmpfs nas:/media $PWD/media
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# ask: pod/web
# cause: FileSystemHangs
# shows: nas:/media
# then: ssh h1 umount $PWD/media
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
  volumes: [{name: data, hostPath: {path: /mnt/media, type: Directory}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: stuck-mount, name: web}
type: Warning
reason: FailedMount
message: >-
  MountVolume.SetUp failed for volume "data" : the file system at "/mnt/media" does not answer
