# The pod was deleted while one of its processes waits in the kernel.
#
# in memory: apiserver
# before: mkfifo pipe; ln -s /usr/bin/python3 writer # A process is in state D until the child that it spawns has opened its files.
# before: timeout 200 ./writer -c 'import os; os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, "pipe", 0, 0)])' > log 2>&1 &
# after: kubectl patch event web -p "{involvedObject: {uid: $(kubectl get pod web -o jsonpath={.metadata.uid})}}"
# after: kubectl delete pod/web --wait=false
# after: corten test skip 5m --kubeconfig $(cat memory)
# ask: pod/web
# cause: Unkillable
# shows: writer
# then: echo > pipe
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
  containers:
  - name: web
    image: corten/demo:1
---
apiVersion: v1
kind: Event
metadata: {name: web}
involvedObject: {apiVersion: v1, kind: Pod, namespace: stuck-process, name: web}
type: Warning
reason: FailedKillPod
message: >-
  container "web" has not exited after SIGKILL: a process of it waits in the kernel
