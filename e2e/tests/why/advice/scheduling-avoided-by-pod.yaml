# A database allows no web server on the only node.
#
# in memory: nodes=1
# ask: deployment/web
# cause: PodAntiAffinity
# shows: database
# shows: node-1
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  nodeName: node-1
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
  containers:
  - name: database
    image: corten/demo:1
---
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
