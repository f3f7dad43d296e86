# Helm was killed during the first install.
#
# after: helm install store files/chart --wait > log 2>&1 & until kubectl get deployment web; do kill -0 $!; sleep 0.2; done; kill -9 $!
# ask: release/store
# cause: ReleasePending
# severity: Expected
# works: helm upgrade --install store files/chart
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
