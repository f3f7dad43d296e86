# The role allows to read Deployments, but not their scale.
#
# after: kubectl rollout status deployment/web; kubectl config view --flatten > own; kubectl --kubeconfig own config set-credentials pod; kubectl --kubeconfig own config set-context --current --user pod
# after: echo 'kubectl --kubeconfig own --token $(kubectl exec deployment/web -- cat /var/run/secrets/kubernetes.io/serviceaccount/token) get --raw /apis/apps/v1/namespaces/$NAMESPACE/deployments/web/scale' > request
# after: for try in 1 2 3; do sh request || :; done
# ask: deployment/web
# cause: AccessDenied
# says: has the resources
# works: sh request
apiVersion: v1
kind: ServiceAccount
metadata: {name: rbac-subresource}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [apps], resources: [deployments], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: rbac-subresource}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: ServiceAccount, name: rbac-subresource, namespace: rbac-subresource}]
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
      serviceAccountName: rbac-subresource
      containers:
      - name: web
        image: corten/demo:1
