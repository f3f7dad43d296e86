# The DNS server of a stub domain does not answer.
#
# before: kubectl -n kube-system create configmap kube-dns || :; kubectl -n kube-system patch configmap kube-dns -p '{"data": {"stubDomains": "corp.example: [192.0.2.53]"}}'
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# ask: tcp://db.corp.example:5432 --from client
# cause: ResolverFails
# shows: corp.example: [192.0.2.53]
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: client
    image: corten/demo:1
