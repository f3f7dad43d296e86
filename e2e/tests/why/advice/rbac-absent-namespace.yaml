# The program is told to watch a namespace that does not exist.
#
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get pods -n staging' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: that namespace does not exist
# shows: value: staging
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-absent-namespace}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      serviceAccountName: rbac-absent-namespace
      containers:
      - name: web
        image: corten/demo:1
        env: [{name: WATCH_NAMESPACE, value: staging}]
