# The script in the ConfigMap was saved on Windows.
#
# ask: deployment/web
# cause: CarriageReturns
# shows: exec demo\r
# fix: kubectl patch configmap settings -p '{"data":{"start.sh":"#!/bin/sh\nexec demo\n"}}'; kubectl rollout restart deployment/web
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {start.sh: "#!/bin/sh\r\nexec demo\r\n"}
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
      volumes: [{name: settings, configMap: {name: settings, defaultMode: 493}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [/scripts/start.sh]
        volumeMounts: [{name: settings, mountPath: /scripts}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
