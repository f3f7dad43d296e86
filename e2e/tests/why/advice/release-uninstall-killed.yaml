# Helm was killed while an uninstall waited for a hook.
#
# after: helm install store files/chart --set backup=true
# after: helm uninstall store > log 2>&1 & until kubectl get pod backup; do kill -0 $!; sleep 0.2; done; kill -9 $!
# ask: release/store
# cause: ReleasePending
# severity: Expected
# shows: uninstalling
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
