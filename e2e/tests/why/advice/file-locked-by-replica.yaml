# Two replicas of a database share one claim.
#
# after: kubectl wait deployment/web --for jsonpath={.status.readyReplicas}=1 --timeout 120s
# ask: deployment/web
# cause: VolumeShared
# says: all its replicas
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          mkdir /data/lock || { echo "/data/lock is held by another process"; exit 1; }
          exec demo
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
