# The client uses the name of a pod without labels, which has no Service.
#
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: http://mailer:8080 --from client
# cause: UnknownHostName
# fill: PORT=8080
# works: kubectl exec client -- timeout 3 wget -qO- $(kubectl exec client -- nslookup -type=a mailer.$NAMESPACE.svc.cluster.local | awk '/^Address/ && !/:53$/ {print $NF}'):8080
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
---
apiVersion: v1
kind: Pod
metadata: {name: mailer}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: mailer
    image: corten/demo:1
