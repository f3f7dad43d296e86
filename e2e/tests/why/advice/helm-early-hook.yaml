# A hook of the chart needs a ConfigMap that Helm creates only after its hooks.
#
# ask: job/web
# cause: MissingConfigMap
# says: is a hook
# shows: helm.sh/hook: pre-install
apiVersion: batch/v1
kind: Job
metadata: {name: web, annotations: {helm.sh/hook: pre-install}}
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
        envFrom: [{configMapRef: {name: settings}}]
