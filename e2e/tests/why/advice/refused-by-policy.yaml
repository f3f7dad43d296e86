# The pods lack a label that an admission policy demands.
#
# after: while kubectl run probe --image corten/demo:1 --dry-run=server; do sleep 0.5; done
# after: kubectl scale deployment/web --replicas=1
# ask: deployment/web
# cause: PolicyDenied
# says: the label team is required
# edit: s/^        app: web$/&\n        team: shop/
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: refused-by-policy}
spec:
  matchConstraints:
    resourceRules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}]
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: refused-by-policy}}
  validations: [{expression: has(object.metadata.labels.team), message: the label team is required}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: refused-by-policy}
spec: {policyName: refused-by-policy, validationActions: [Deny]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
