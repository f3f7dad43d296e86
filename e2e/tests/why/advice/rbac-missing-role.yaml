# The RoleBinding misspells the name of its Role.
#
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get pods' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: which does not exist
# shows: Name:  raeder
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-missing-role}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [""], resources: [pods], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: rbac-missing-role}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: raeder}
subjects: [{kind: ServiceAccount, name: rbac-missing-role, namespace: rbac-missing-role}]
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
      serviceAccountName: rbac-missing-role
      containers:
      - name: web
        image: corten/demo:1
