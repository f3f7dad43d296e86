# The client connects to a port of its node on which nothing listens.
#
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://$(kubectl get pod/client -o jsonpath={.status.hostIP}):18099 --from client
# cause: ConnectionFails
# shows: NODE
# shows: h2
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  nodeName: h2
  containers:
  - name: client
    image: corten/demo:1
