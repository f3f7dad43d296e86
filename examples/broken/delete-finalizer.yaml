# The controller of the finalizer was uninstalled first.
#
# after: kubectl delete configmap/settings --wait=false
# ask: configmap/settings
# cause: Finalizer
# works: [ -z "$(kubectl get configmap/settings --ignore-not-found -o name)" ]
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, finalizers: [example.com/backup]}
