# The image has no bash. A StatefulSet keeps its broken pod after a fix.
#
# ask: statefulset/web
# cause: CommandNotFound
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        command: [/bin/bash, -c, demo]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
