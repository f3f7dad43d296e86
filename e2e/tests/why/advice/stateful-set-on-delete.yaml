# The StatefulSet has a new template, and the update strategy OnDelete.
#
# after: kubectl wait statefulset/web --for jsonpath={.status.readyReplicas}=2 --timeout 120s; kubectl set env statefulset/web COLOR=blue
# ask: statefulset/web
# cause: OutdatedPod
# says: OnDelete
# works: for pod in $(kubectl get pods -o name); do kubectl exec $pod -- sh -c '[ $COLOR = blue ]'; done; kubectl wait statefulset/web --for jsonpath={.status.readyReplicas}=2 --timeout=0
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  replicas: 2
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        env: [{name: COLOR, value: red}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
