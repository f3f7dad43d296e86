# A foreground deletion waits for a pod's finalizer.
#
# after: kubectl rollout status deployment/web
# after: kubectl delete deployment/web --cascade=foreground --wait=false
# ask: deployment/web
# cause: Finalizer
# works: [ -z "$(kubectl get deployment/web --ignore-not-found -o name)" ]
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}, finalizers: [example.com/backup]}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
