# One object with a finalizer keeps the whole namespace.
#
# after: kubectl delete namespace $NAMESPACE --wait=false
# ask: namespace/$NAMESPACE
# cause: Finalizer
# works: [ -z "$(kubectl get namespace/$NAMESPACE --ignore-not-found -o name)" ]
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, finalizers: [example.com/backup]}
