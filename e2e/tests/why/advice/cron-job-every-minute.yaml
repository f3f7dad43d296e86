# The schedule is meant for three at night, and matches each minute of that hour.
#
# in memory: apiserver
# ask: cronjob/report
# cause: ScheduleMisread
# severity: Suspect
# shows: schedule: '* 3 * * *'
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "* 3 * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: report, image: "corten/demo:1", command: ["true"]}]
