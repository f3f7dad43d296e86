# Files from a ConfigMap are not executable.
#
# ask: deployment/web
# cause: CommandNotExecutable
apiVersion: v1
kind: ConfigMap
metadata: {name: scripts}
data: {start.sh: "#!/bin/sh\nexec demo\n"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: scripts, configMap: {name: scripts}}]
      containers:
      - name: web
        image: corten/demo:1
        command: [/scripts/start.sh]
        volumeMounts: [{name: scripts, mountPath: /scripts}]
