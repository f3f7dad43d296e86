# The Job's program needs a variable that its manifest lacks.
#
# ask: job/web
# cause: MissingVariable
# fill: VALUE=db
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
        command: [sh, -c, ': "${DB_HOST?}"']
