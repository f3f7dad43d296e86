# cert-manager, which should write the webhook's caBundle, is not installed.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web
# after: corten test skip 5m --kubeconfig $(cat memory)
# ask: validatingwebhookconfiguration/$NAMESPACE
# cause: WebhookUnreachable
# says: Its caBundle is empty
# shows: cert-manager.io/inject-ca-from
# shows: manager: kubectl
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: webhook}
spec: {selector: {app: web}, ports: [{port: 443}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: admission-no-ca, annotations: {cert-manager.io/inject-ca-from: admission-no-ca/webhook}}
webhooks:
- name: teams.example.com
  clientConfig: {service: {namespace: admission-no-ca, name: webhook}}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [secrets]}]
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: admission-no-ca}}
  admissionReviewVersions: [v1]
  sideEffects: None
