# The webhook's configuration names the server's own port, and not that of its Service.
#
# after: files/webhook.sh 18444
# ask: validatingwebhookconfiguration/$NAMESPACE
# cause: WebhookUnreachable
# says: whose ports are: 443
# edit: s/port: 18444/port: 443/
# works: echo '{apiVersion: v1, kind: Secret, metadata: {name: login, labels: {team: shop}}}' | kubectl create --dry-run=server -f -
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: admission-port}
webhooks:
- name: teams.example.com
  clientConfig: {service: {namespace: admission-port, name: webhook, port: 18444}}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [secrets]}]
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: admission-port}}
  admissionReviewVersions: [v1]
  sideEffects: None
