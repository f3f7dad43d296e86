# The program has the name of a host outside the cluster that no longer exists.
#
# before: kubectl -n kube-system create configmap kube-dns || :; kubectl -n kube-system patch configmap kube-dns -p '{"data": {"rewrites": "retired.example.org: retired.default.svc.cluster.local"}}'
# after: kubectl rollout status deployment/web
# ask: tcp://retired.example.org:5432 --from deployment/web
# cause: UnknownHostName
# says: according to the resolvers
# shows: value: retired.example.org
apiVersion: apps/v1
kind: Deployment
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
        env: [{name: DB_HOST, value: retired.example.org}]
