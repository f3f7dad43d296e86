# The arguments are for another version of the program.
#
# ask: deployment/web
# cause: WrongArgument
# shows: - --workers=4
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
        command: [httpd]
        args: [-f, --workers=4]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
