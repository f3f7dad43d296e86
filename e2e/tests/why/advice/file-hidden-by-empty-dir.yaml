# An emptyDir is mounted over the image's own files.
#
# ask: deployment/web
# cause: MountHidesFiles
# edit: s|mountPath: /etc|mountPath: /etc/app|
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: scratch, emptyDir: {}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'grep root /etc/passwd && exec demo']
        volumeMounts: [{name: scratch, mountPath: /etc}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
