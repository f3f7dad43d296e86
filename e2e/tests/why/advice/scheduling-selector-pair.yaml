# Each label of the nodeSelector is on some node, but no node has both.
#
# before: kubectl label node h1 example.com/fast-disk=yes
# ask: deployment/web
# cause: NoNodeMatches
# says: no node matches its nodeSelector
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h2, example.com/fast-disk: "yes"}
      containers:
      - name: web
        image: corten/demo:1
