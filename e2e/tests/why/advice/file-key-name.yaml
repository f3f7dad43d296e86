# The key of the ConfigMap is not the name of the file that the program reads.
#
# ask: deployment/web
# cause: MissingKey
# edit: s/app.yaml/app.yml/
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {app.yml: "a: b"}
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
        command: [sh, -c, 'cat /config/app.yaml && exec demo']
        volumeMounts: [{name: settings, mountPath: /config}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
