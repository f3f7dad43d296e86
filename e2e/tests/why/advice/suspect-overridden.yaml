# A variable in `env` replaces the one from the ConfigMap.
#
# in memory: nodes=1
# ask: deployment/web
# cause: OverriddenVariable
# severity: Suspect
# shows: value: debug
# shows: configMapRef:
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {MODE: fast}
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
      containers:
      - name: web
        image: corten/demo:1
        envFrom: [{configMapRef: {name: settings}}]
        env: [{name: MODE, value: debug}]
