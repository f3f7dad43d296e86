# An operator was uninstalled, and its webhook for Secrets was left behind.
#
# ask: mutatingwebhookconfiguration/$NAMESPACE
# cause: WebhookUnreachable
# works: echo '{apiVersion: v1, kind: Secret, metadata: {name: login, labels: {team: shop}}}' | kubectl create --dry-run=server -f -
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: admission-no-service}
webhooks:
- name: teams.example.com
  clientConfig: {service: {namespace: admission-no-service, name: webhook}}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [secrets]}]
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: admission-no-service}}
  admissionReviewVersions: [v1]
  sideEffects: None
