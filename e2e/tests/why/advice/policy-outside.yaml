# A NetworkPolicy keeps the pod from an address that is no pod's.
#
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://$(kubectl get node/h2 -o jsonpath={.status.addresses[0].address}):10250 --from client
# cause: NetworkPolicy
# works: kubectl exec client -- timeout 3 nc $(kubectl get node/h2 -o jsonpath={.status.addresses[0].address}) 10250 -e true
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  nodeName: h1
  containers:
  - name: client
    image: corten/demo:1
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec:
  podSelector: {}
  policyTypes: [Egress]
