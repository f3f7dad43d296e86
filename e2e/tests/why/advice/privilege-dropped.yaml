# The container drops all capabilities, and its program changes the owner of a file.
#
# ask: deployment/web
# cause: MissingPrivilege
# says: CHOWN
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
        command: [sh, -c, 'touch /tmp/state && chown 1001 /tmp/state && exec demo']
        securityContext: {capabilities: {drop: [ALL]}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
