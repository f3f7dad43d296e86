# The nodeSelector has the wrong case.
#
# ask: deployment/web
# cause: NoNodeMatches
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/os: Linux}
      containers:
      - name: web
        image: corten/demo:1
