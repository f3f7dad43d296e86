# Helm's timeout is shorter than the start of the pod.
#
# after: ! helm install store files/chart --wait --timeout 2s
# ask: release/store
# cause: ReleaseFailed
# shows: deadline exceeded
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
