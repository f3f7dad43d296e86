# The DaemonSet does not tolerate the taint of one node.
#
# in memory: nodes=2
# before: kubectl taint node node-2 team=data:NoSchedule
# ask: daemonset/web
# cause: UntoleratedTaint
# severity: Suspect
# shows: value: web
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{key: team, value: web, effect: NoSchedule}]
      containers:
      - name: web
        image: corten/demo:1
