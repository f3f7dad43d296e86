# The program writes more than its emptyDir in memory holds.
#
# ask: deployment/web
# cause: VolumeFull
# fill: SIZE=16Mi
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: cache, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'dd if=/dev/zero of=/cache/file bs=1M count=4 && exec demo || { rm /cache/file; exit 1; }']
        volumeMounts: [{name: cache, mountPath: /cache}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
