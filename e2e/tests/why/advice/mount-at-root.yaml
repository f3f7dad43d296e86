# A ConfigMap is mounted at / to put one file there.
#
# ask: deployment/web
# cause: MountHidesFiles
# shows: mountPath: /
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
        volumeMounts: [{name: settings, mountPath: /}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
