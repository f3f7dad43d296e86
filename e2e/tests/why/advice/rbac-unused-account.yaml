# The pod does not name the ServiceAccount that was made for it.
#
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get pods' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: the pod does not name one
# works: sh request
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-unused-account}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: rbac-unused-account}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: rbac-unused-account, namespace: rbac-unused-account}]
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
      containers:
      - name: web
        image: corten/demo:1
