# The subPath names no key of the ConfigMap, so the container finds a directory there.
#
# ask: deployment/web
# cause: WrongMountPath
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
        command: [sh, -c, 'cp /etc/app.conf /tmp/ 2>/dev/null || { echo /etc/app.conf: Is a directory; exit 1; }; exec demo']
        volumeMounts: [{name: settings, mountPath: /etc/app.conf, subPath: app.cfg}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
