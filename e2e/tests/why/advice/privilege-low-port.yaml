# A user other than root listens on port 80.
#
# ask: deployment/web
# cause: MissingPrivilege
# says: below 1024
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1001}
      containers:
      - name: web
        image: corten/demo:1
        command: [httpd, -f, -p, "80"]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2}
