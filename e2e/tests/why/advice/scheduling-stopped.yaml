# The scheduler was stopped, and never started again.
#
# in memory: apiserver
# after: corten test skip 1m --kubeconfig $(cat memory)
# ask: pod/web
# cause: SchedulerSilent
# shows: renewTime: "2026-01-01T12:00:00
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers:
  - name: web
    image: corten/demo:1
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: kube-scheduler, namespace: kube-system}
spec: {holderIdentity: h1, renewTime: "2026-01-01T12:00:00.000000Z"}
