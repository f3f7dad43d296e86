# Helm was killed during an upgrade.
#
# after: helm install store files/chart
# after: helm upgrade store files/chart --set color=blue --wait > log 2>&1 & until kubectl get deployment web -o yaml | grep blue; do kill -0 $!; sleep 0.2; done; kill -9 $!
# ask: release/store
# cause: ReleasePending
# severity: Expected
# works: helm upgrade --install store files/chart
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
