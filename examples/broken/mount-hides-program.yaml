# A ConfigMap is mounted over the directory that has the image's programs.
#
# ask: deployment/web
# cause: MountHidesFiles
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {extra.conf: "a = b"}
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
        volumeMounts: [{name: settings, mountPath: /bin}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
