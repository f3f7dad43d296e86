# The Job takes longer than its deadline.
#
# in memory: nodes=1
# after: kubectl wait job/web --for jsonpath={.status.ready}=1; corten test skip 2m --kubeconfig $(cat memory)
# ask: job/web
# cause: JobDeadlineExceeded
# shows: Job was active longer than specified deadline
apiVersion: batch/v1
kind: Job
metadata: {name: web}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 60
  template:
    metadata: {annotations: {simulation.corten.dev/exit-after: 10m}}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
