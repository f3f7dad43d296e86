# The check takes longer than the one second that a probe has by default. A mounted file says that the node is idle.
#
# before: echo 'some avg10=0.00 avg60=0.00 avg300=0.00 total=1' > pressure; for file in cpu io memory; do ssh h1 mount --bind $PWD/pressure /proc/pressure/$file; done
# ask: deployment/web
# cause: ReadinessProbeFails
# says: give the probe more time
# cleanup: ssh h1 umount /proc/pressure/cpu /proc/pressure/io /proc/pressure/memory
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeName: h1
      containers:
      - name: web
        image: corten/demo:1
        readinessProbe: {exec: {command: [sleep, "2"]}, periodSeconds: 2}
