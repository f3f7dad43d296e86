# The pod has the volume with the settings, but the container does not mount it.
#
# ask: deployment/web
# cause: WrongMountPath
# says: does not mount it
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
        command: [sh, -c, 'cat /etc/app/app.conf && exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
