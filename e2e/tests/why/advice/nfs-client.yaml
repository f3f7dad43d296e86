# The NFS client was not installed on a new host.
#
# in memory: apiserver
# before: files/empty-root.sh mount.nfs
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# ask: pod/web
# cause: NfsClientMissing
# environment: APT_CONFIG=$PWD/apt.conf
# then: kubectl patch pod web --subresource status -p '{status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}'
# works: root/sbin/mount.nfs -V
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
  volumes: [{name: data, nfs: {server: nas, path: /media}}]
  containers:
  - name: web
    image: corten/demo:1
    volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: nfs-client, name: web}
type: Warning
reason: FailedMount
message: >-
  MountVolume.SetUp failed for volume "data" : NFS share "nas:/media": the node lacks mount.nfs, which is in the package
  nfs-common or nfs-utils
