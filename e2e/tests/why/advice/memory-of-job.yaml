# The Job's program needs more than its memory limit.
#
# ask: job/web
# cause: OutOfMemory
# fill: AMOUNT=128Mi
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
        command: [sh, -c, 'dd if=/dev/zero of=/dev/null bs=48M count=1']
        resources: {limits: {memory: 16Mi}}
