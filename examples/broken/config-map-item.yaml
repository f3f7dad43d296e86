# The volume names a file that the ConfigMap lacks.
#
# ask: deployment/web
# cause: MissingKey
# fill: VALUE=fast
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {app.yml: "mode: fast"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: config, configMap: {name: settings, items: [{key: app.yaml, path: app.yaml}]}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: config, mountPath: /config}]
