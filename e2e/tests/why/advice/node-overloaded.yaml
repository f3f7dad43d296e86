# Busy programs starve each other, and the probe times out. A mounted file stands in for the pressure of the whole node.
#
# before: echo 'some avg10=99.00 avg60=99.00 avg300=99.00 total=1' > pressure; ssh h2 mount --bind $PWD/pressure /proc/pressure/cpu
# after: timeout 200 sh -c "until kubectl top pods | grep web-; do sleep 2; done"
# ask: deployment/web
# cause: NodeOverloaded
# shows: node-overloaded
# shows: CPU(cores)
# cleanup: ssh h2 umount /proc/pressure/cpu
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeName: h2
      containers:
      - name: web
        image: corten/demo:1
        command:
        - sh
        - -c
        - |
          # Both loops want the same CPU, so one of them always waits.
          cpu=$(awk '/^Cpus_allowed_list/ { print $2 + 0 }' /proc/self/status)
          for loop in 1 2; do taskset -c $cpu sh -c 'while :; do :; done' & done
          exec demo
        readinessProbe: {exec: {command: [sleep, "2"]}, periodSeconds: 5}
