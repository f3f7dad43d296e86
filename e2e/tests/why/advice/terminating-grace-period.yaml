# The program ignores SIGTERM, and has a grace period of an hour.
#
# after: kubectl wait pod/web --for=condition=Ready --timeout=2m
# after: kubectl delete pod/web --wait=false
# ask: pod/web
# cause: Stopping
# severity: Expected
# works: [ -z "$(kubectl get pod/web --ignore-not-found -o name)" ]
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 3600
  containers:
  - name: web
    image: corten/demo:1
    command: [sleep, "9999"]
