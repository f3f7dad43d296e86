# The node's name servers do not answer, as the lab has no way out.
#
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://db.example.net:5432 --from client
# cause: ResolverFails
# shows: nameserver
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
