# The directory is not on the node.
#
# ask: deployment/web
# cause: MountFailed
# cleanup: rmdir /var/tmp/corten-example
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: data, hostPath: {path: /var/tmp/corten-example, type: Directory}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: data, mountPath: /data}]
