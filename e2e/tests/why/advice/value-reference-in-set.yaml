# An argument of a StatefulSet refers to a variable as a shell would.
#
# ask: statefulset/web
# cause: UnexpandedVariable
# edit: s/\$PORT/$(PORT)/
apiVersion: apps/v1
kind: StatefulSet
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
        command: [httpd, -f, -p, $PORT]
        env: [{name: PORT, value: "8080"}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
