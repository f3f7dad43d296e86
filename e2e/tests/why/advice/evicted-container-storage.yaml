# The first of two containers writes more than its limit on ephemeral storage.
#
# ask: deployment/web
# cause: Evicted
# says: Container web exceeded
# fill: SIZE=64Mi
# works: kubectl exec deployment/web -c web -- sh -c '[ $LIMIT -gt $(wc -c < /tmp/file) ]'
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'dd if=/dev/zero of=/tmp/file bs=1M count=4; exec demo']
        env: [{name: LIMIT, valueFrom: {resourceFieldRef: {resource: limits.ephemeral-storage}}}]
        resources: {limits: {ephemeral-storage: 1Mi}}
      - name: idle
        image: corten/demo:1
        command: [sleep, infinity]
        resources: {limits: {ephemeral-storage: 32Mi}}
