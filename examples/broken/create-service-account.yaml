# The ServiceAccount was not applied with the StatefulSet.
#
# ask: statefulset/web
# cause: MissingServiceAccount
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      containers:
      - name: web
        image: corten/demo:1
