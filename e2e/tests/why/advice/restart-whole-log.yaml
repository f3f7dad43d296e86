# The program fails, and prints the reason long before it exits.
#
# ask: deployment/web
# cause: ExitCode
# shows: the licence has expired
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
        command: [sh, -c, 'echo the licence has expired; for step in $(seq 20); do echo stopping worker $step; done; exit 3']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
