# The client uses the name of a Deployment, which has no Service.
#
# after: kubectl rollout status deployment/ledger
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: http://ledger:8080 --from client
# cause: UnknownHostName
# fill: PORT=8080
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl exec client -- nslookup -type=a ledger.$NAMESPACE.svc.cluster.local | awk '/^Address/ && !/:53$/ {print $NF}'):8080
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
kind: Deployment
metadata: {name: ledger}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: ledger
        image: corten/demo:1
