# The manifest comes from a cluster with other RuntimeClasses.
#
# ask: deployment/web
# cause: MissingRuntimeClass
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      runtimeClassName: sandboxed
      containers:
      - name: web
        image: corten/demo:1
