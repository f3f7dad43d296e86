# The name of the ConfigMap has a typo.
#
# ask: deployment/web
# cause: MissingConfigMap
# says: Did you mean setings?
# fill: KEY=mode VALUE=fast
apiVersion: v1
kind: ConfigMap
metadata: {name: setings}
data: {mode: fast}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: config, configMap: {name: settings}}]
      containers:
      - name: web
        image: corten/demo:1
        volumeMounts: [{name: config, mountPath: /config}]
