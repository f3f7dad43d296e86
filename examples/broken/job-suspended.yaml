# The Job waits for a queue that is not installed.
#
# ask: job/web
# cause: Suspended
apiVersion: batch/v1
kind: Job
metadata: {name: web}
spec:
  suspend: true
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: web
        image: corten/demo:1
        command: ["true"]
