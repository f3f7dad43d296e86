# The Job's image has a tag that does not exist.
#
# ask: job/web
# cause: ImageNotFound
# fill: IMAGE=corten/demo:1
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
        image: corten/demo:9
        command: ["true"]
