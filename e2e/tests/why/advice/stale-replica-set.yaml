# The ConfigMap has changed after the pod of a ReplicaSet started, which kubectl cannot restart.
#
# after: kubectl wait replicaset/web --for jsonpath={.status.readyReplicas}=1 --timeout 120s; sleep 2; kubectl patch configmap settings -p '{"data":{"COLOR":"blue"}}'
# ask: replicaset/web
# cause: StaleConfiguration
# works: kubectl exec replicaset/web -- sh -c '[ $COLOR = blue ]'
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {COLOR: red}
---
apiVersion: apps/v1
kind: ReplicaSet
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
