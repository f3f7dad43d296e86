# A forgotten pod has the host port of a DaemonSet.
#
# ask: daemonset/web
# cause: HostPortTaken
# shows: forgotten
# shows: 18091
apiVersion: v1
kind: Pod
metadata: {name: forgotten}
spec:
  nodeName: h1
  containers:
  - name: forgotten
    image: corten/demo:1
    ports: [{containerPort: 8080, hostPort: 18091}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h1}
      containers:
      - name: web
        image: corten/demo:1
        ports: [{containerPort: 8080, hostPort: 18091}]
