# The program writes more than its emptyDir may hold.
#
# ask: deployment/web
# cause: Evicted
# fill: SIZE=64Mi
# works: kubectl get pods --sort-by=.metadata.creationTimestamp -o jsonpath={.items[-1].spec.volumes[0].emptyDir} | grep -q 64Mi && kubectl rollout status deployment/web --watch=false | grep -q success
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: cache, emptyDir: {sizeLimit: 1Mi}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'dd if=/dev/zero of=/cache/file bs=1M count=4; exec demo']
        volumeMounts: [{name: cache, mountPath: /cache}]
