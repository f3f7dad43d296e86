# The client uses the name of a StatefulSet, which has no Service.
#
# after: kubectl rollout status statefulset/archive
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: http://archive:8080 --from client
# cause: UnknownHostName
# fill: PORT=8080
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl exec client -- nslookup -type=a archive.$NAMESPACE.svc.cluster.local | awk '/^Address/ && !/:53$/ {print $NF}'):8080
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: archive}
spec:
  selector: {matchLabels: {app: archive}}
  template:
    metadata: {labels: {app: archive}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: archive
        image: corten/demo:1
