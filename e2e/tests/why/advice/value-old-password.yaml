# The Secret has changed, but the database keeps its first password on its volume.
#
# after: kubectl rollout status deployment/web; sleep 12; kubectl patch secret login -p '{"stringData":{"password":"second"}}'; kubectl delete pods -l app=web
# ask: deployment/web
# cause: OldPassword
# shows: password
# shows: kubectl-patch
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: first}
---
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
          [ -e /data/password ] || echo $PASSWORD > /data/password
          [ $(cat /data/password) = $PASSWORD ] || { echo authentication failed; exit 1; }
          exec demo
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
