# The readiness probe calls a program that the image does not have.
#
# ask: deployment/web
# cause: ReadinessProbeFails
# fill: COMMAND=true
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
        readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 5, timeoutSeconds: 30}
