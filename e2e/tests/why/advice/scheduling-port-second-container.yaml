# Another pod has the host port of the pod's second container.
#
# ask: deployment/web
# cause: HostPortTaken
apiVersion: v1
kind: Pod
metadata: {name: other}
spec:
  nodeName: h1
  containers:
  - name: other
    image: corten/demo:1
    ports: [{containerPort: 8080, hostPort: 18093}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h1}
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        ports: [{containerPort: 8080, hostPort: 18092}]
      - name: metrics
        image: corten/demo:1
        command: [httpd, -f, -p, "9090"]
        ports: [{containerPort: 9090, hostPort: 18093}]
