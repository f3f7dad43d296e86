# The ConfigMap has changed, but containers get their variables only when they start.
#
# after: kubectl rollout status deployment/web; sleep 2; kubectl patch configmap settings -p '{"data":{"COLOR":"blue"}}'
# ask: deployment/web
# cause: StaleConfiguration
# says: The keys that differ: COLOR.
# works: kubectl exec deployment/web -- sh -c '[ $COLOR = blue ]'
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {COLOR: red}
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
      containers:
      - name: web
        image: corten/demo:1
        envFrom: [{configMapRef: {name: settings}}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
