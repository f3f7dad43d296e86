# An update has brought a migration that fails.
#
# after: kubectl rollout status deployment/web
# after: kubectl set env deployment/web -c migrate SCHEMA=2
# ask: deployment/web
# cause: ExitCode
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      initContainers:
      - name: migrate
        image: corten/demo:1
        command: [sh, -c, '[ $SCHEMA = 1 ] || { echo no migration to schema $SCHEMA; exit 3; }']
        env: [{name: SCHEMA, value: "1"}]
      containers:
      - name: web
        image: corten/demo:1
