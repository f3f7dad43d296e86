# The rule that should spread the replicas selects the label of no pod.
#
# in memory: nodes=1
# ask: deployment/web
# cause: SelectorMatchesNothing
# severity: Suspect
# shows: app: shop
# shows: app: web
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: shop}}}
      containers:
      - name: web
        image: corten/demo:1
