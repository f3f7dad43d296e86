# The Job calls a program that the image lacks.
#
# ask: job/web
# cause: CommandNotFound
# fill: COMMAND=true
apiVersion: batch/v1
kind: Job
metadata: {name: web}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: web
        image: corten/demo:1
        args: [python3, report.py]
