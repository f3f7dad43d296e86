# The machine of a node was switched off, and the pod of a StatefulSet stays on it.
#
# in memory: nodes=2
# before: kubectl cordon node-2
# after: kubectl rollout status statefulset/db
# after: kubectl uncordon node-2; kubectl label node node-1 simulation.corten.dev/node-; kubectl taint node node-1 node.cloudprovider.kubernetes.io/shutdown:NoSchedule
# after: kubectl patch node node-1 --subresource status -p '{"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}'
# ask: node/node-1
# cause: NodeSwitchedOff
# then: timeout 200 sh -c "until kubectl get pod/db-0 -o wide | grep 'Running.*node-2'; do sleep 1; done"; kubectl delete node/node-1
# works: kubectl get pod/db-0 -o wide | grep 'Running.*node-2'
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: corten/demo:1
