# The node makes a hostPath directory for root, and fsGroup does not apply to it.
#
# ask: deployment/web
# cause: FilePermissions
# says: fsGroup does not apply to hostPath volumes
# fix: kubectl patch deployment web -p '{"spec":{"template":{"spec":{"volumes":[{"name":"data","hostPath":null,"emptyDir":{}}]}}}}'
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, hostPath: {path: /tmp/corten-example-data, type: DirectoryOrCreate}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'mkdir -p /data/db && exec demo']
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
