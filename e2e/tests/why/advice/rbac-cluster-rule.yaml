# The ClusterRole lacks the verb that the program uses.
#
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get nodes' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: lacks the verb list
# shows: - nodes
# shows: - get
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-cluster-rule}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: rbac-cluster-rule}
rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: rbac-cluster-rule}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: rbac-cluster-rule}
subjects: [{kind: ServiceAccount, name: rbac-cluster-rule, namespace: rbac-cluster-rule}]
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
      serviceAccountName: rbac-cluster-rule
      containers:
      - name: web
        image: corten/demo:1
