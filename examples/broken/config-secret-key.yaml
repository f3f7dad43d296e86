# The key is in upper case.
#
# ask: deployment/web
# cause: MissingKey
# fill: VALUE=example
apiVersion: v1
kind: Secret
metadata: {name: settings}
stringData: {PASSWORD: example}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        env:
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: settings, key: password}}}
