# It takes three seconds to stop, like a database.
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: corten/demo:1
    command: [sh, -c, 'trap "sleep 3; echo flushed >> /d/log; exit" TERM; echo start >> /d/log; sync; httpd -h /d; sleep 1d & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >> /d/log']}}}
    ports: [{containerPort: 80, hostPort: 8088}]
    volumeMounts: [{name: data, mountPath: /d}]
    securityContext: {runAsUser: 0}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
# As process 1, sleep ignores SIGTERM.
apiVersion: v1
kind: Pod
metadata: {name: deaf}
spec:
  dnsPolicy: Default
  terminationGracePeriodSeconds: 5
  containers:
  - name: confined
    image: corten/demo:1
    command: [sleep, 1d]
    securityContext: {runAsUser: 0, capabilities: {add: [SYS_ADMIN]}}
  - name: restricted
    image: corten/demo:1
    command: [sleep, 1d]
    securityContext: {allowPrivilegeEscalation: false, appArmorProfile: {type: RuntimeDefault}}
  - {name: privileged, image: 'corten/demo:1', command: [sleep, 1d], securityContext: {runAsUser: 0, privileged: true}}
---
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  restartPolicy: Never
  containers:
  - {name: c, image: 'corten/demo:1', command: [dd, if=/dev/zero, of=/dev/null, bs=200M, count=1], resources: {limits: {memory: 32Mi}}}
