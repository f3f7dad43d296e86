# The pods lack a label that a webhook demands.
#
# after: files/webhook.sh 18443
# after: kubectl scale deployment/web --replicas=1
# ask: deployment/web
# cause: WebhookDenied
# says: the label team is required
# edit: s/^        app: web$/&\n        team: shop/
# then: kubectl rollout status deployment/web --timeout=2m; kill $(cat webhook.pid)
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: refused-by-webhook}
webhooks:
- name: teams.example.com
  clientConfig: {service: {namespace: refused-by-webhook, name: webhook}}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}]
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: refused-by-webhook}}
  admissionReviewVersions: [v1]
  sideEffects: None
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
