# Two replicas share a claim that only one pod may use.
#
# after: kubectl wait deployment/web --for=jsonpath={.status.availableReplicas}=1 --timeout=2m
# ask: deployment/web
# cause: ClaimInUse
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOncePod]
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
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: data, mountPath: /data}]
