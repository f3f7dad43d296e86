# A StatefulSet's template was corrected, but its controller waits for the broken pod to become ready.
#
# after: kubectl wait pod/db-0 --for create; kubectl patch statefulset db -p '{"spec":{"template":{"spec":{"containers":[{"name":"db","command":null}]}}}}'
# ask: statefulset/db
# cause: OutdatedPod
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: corten/demo:1
        command: ["false"]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
