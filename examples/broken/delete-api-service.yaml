# A metrics adapter was uninstalled, and its APIService was left behind. No namespace can be deleted.
#
# after: kubectl wait apiservice/v1.metrics.example.com --for=condition=Available=False
# after: kubectl delete namespace $NAMESPACE --wait=false
# ask: namespace/$NAMESPACE
# cause: APIServiceUnavailable
# works: [ -z "$(kubectl get namespace/$NAMESPACE --ignore-not-found -o name)" ]
# cleanup: kubectl delete apiservice/v1.metrics.example.com --ignore-not-found
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.metrics.example.com}
spec:
  group: metrics.example.com
  version: v1
  service: {namespace: monitoring, name: adapter}
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
