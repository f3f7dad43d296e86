# Pods that a rootless node cannot run.
apiVersion: v1
kind: Pod
metadata: {name: high-user}
spec:
  securityContext: {runAsUser: 1000650000}
  containers: [{name: c, image: 'corten/demo:1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: high-group}
spec:
  securityContext: {fsGroup: 1000650000}
  containers: [{name: c, image: 'corten/demo:1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: own-users}
spec:
  hostUsers: false
  containers: [{name: c, image: 'corten/demo:1'}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: files}
provisioner: local.corten.dev
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: Pod
metadata: {name: loop-device}
spec:
  volumes:
  - name: data
    ephemeral:
      volumeClaimTemplate:
        spec: {storageClassName: files, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
  containers: [{name: c, image: 'corten/demo:1', volumeMounts: [{name: data, mountPath: /d}]}]
