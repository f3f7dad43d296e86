# The file of a hostPath volume is not on the node.
#
# ask: deployment/web
# cause: MountFailed
# says: FileOrCreate
# then: kubectl rollout status deployment/web; ssh h1 rm /var/tmp/corten-example-file
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeName: h1
      volumes: [{name: log, hostPath: {path: /var/tmp/corten-example-file, type: File}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: log, mountPath: /tmp/log}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
