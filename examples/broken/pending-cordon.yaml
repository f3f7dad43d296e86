# The nodes were left cordoned after maintenance.
#
# before: kubectl cordon -l kubernetes.io/os
# ask: deployment/web
# cause: NodeCordoned
# cleanup: kubectl uncordon -l kubernetes.io/os
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
