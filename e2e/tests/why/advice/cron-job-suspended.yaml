# The CronJob was suspended and forgotten.
#
# in memory: nodes=1
# ask: cronjob/report
# cause: Suspended
# works: corten test skip 1m --kubeconfig $(cat memory); kubectl get jobs -o name | grep report
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "* * * * *"
  suspend: true
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: report, image: "corten/demo:1", command: ["true"]}]
