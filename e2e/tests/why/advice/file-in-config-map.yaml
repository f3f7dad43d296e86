# The program writes its state into the directory of a ConfigMap.
#
# ask: deployment/web
# cause: ReadOnlyPath
# says: is from a ConfigMap
# edit: s|value: /config|value: /tmp|
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {app.conf: "a = b"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: settings, configMap: {name: settings}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'touch $STATE/state && exec demo']
        env: [{name: STATE, value: /config}]
        volumeMounts: [{name: settings, mountPath: /config}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
