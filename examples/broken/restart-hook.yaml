# The postStart hook calls a program that the image lacks.
#
# ask: deployment/web
# cause: PostStartHookFailed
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
        lifecycle: {postStart: {exec: {command: [curl, localhost:8080]}}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
