# The Job's sidecar is an ordinary container, and never ends.
#
# ask: job/web
# cause: SidecarKeepsRunning
# shows: name: proxy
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
        command: ["true"]
      - {name: proxy, image: "corten/demo:1"}
