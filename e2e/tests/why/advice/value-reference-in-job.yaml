# An argument of a Job refers to a variable as a shell would.
#
# ask: job/web
# cause: UnexpandedVariable
# says: create job/web again
# shows: - $PAUSE
apiVersion: batch/v1
kind: Job
metadata: {name: web}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        command: [sleep, $PAUSE]
        env: [{name: PAUSE, value: "1"}]
