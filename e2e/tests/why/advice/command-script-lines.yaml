# Each line of the script is an item of its own.
#
# ask: deployment/web
# cause: ShellSyntax
# says: runs only the first item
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
        command: [sh, -c]
        args: ["mkdir /tmp/site", "httpd -f -p 8080 -h /tmp/site"]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
