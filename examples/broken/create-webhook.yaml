# An operator was uninstalled, and its webhook was left behind.
#
# after: kubectl scale deployment/web --replicas=1
# ask: deployment/web
# cause: WebhookUnreachable
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: left-behind}
webhooks:
- name: pods.example.com
  clientConfig: {service: {namespace: operator, name: webhook}}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods]}]
  objectSelector: {matchLabels: {app: guarded}}
  admissionReviewVersions: [v1]
  sideEffects: None
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 0
  selector: {matchLabels: {app: guarded}}
  template:
    metadata: {labels: {app: guarded}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
