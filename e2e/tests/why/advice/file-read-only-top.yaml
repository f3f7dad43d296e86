# The root file system is read-only, and the program writes a file directly in /.
#
# ask: deployment/web
# cause: ReadOnlyPath
# says: Give it a volume
# edit: s|value: /app.pid|value: /run/app.pid|
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: run, emptyDir: {}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'echo 1 > $PID_FILE && exec httpd -f -p 8080']
        env: [{name: PID_FILE, value: /app.pid}]
        securityContext: {readOnlyRootFilesystem: true}
        volumeMounts: [{name: run, mountPath: /run}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
