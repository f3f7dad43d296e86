# The program reads Services in another namespace, where its role is only for Leases.
#
# before: kubectl -n default create role $NAMESPACE --verb get --resource leases; kubectl -n default create rolebinding $NAMESPACE --role $NAMESPACE --serviceaccount $NAMESPACE:$NAMESPACE
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get services -n default' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: in namespace default
# shows: leases.coordination.k8s.io
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-other-namespace}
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
      serviceAccountName: rbac-other-namespace
      containers:
      - name: web
        image: corten/demo:1
