# The ConfigMap has changed after a pod without a controller started.
#
# after: kubectl wait pod/web --for condition=Ready --timeout 120s; sleep 2; kubectl patch configmap settings -p '{"data":{"COLOR":"blue"}}'
# ask: pod/web
# cause: StaleConfiguration
# works: kubectl exec web -- sh -c '[ $COLOR = blue ]'
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {COLOR: red}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:1
    envFrom: [{configMapRef: {name: settings}}]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
