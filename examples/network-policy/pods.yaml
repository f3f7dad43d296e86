# The pods of the guides on NetworkPolicies and load balancers. `examples/demo/image.sh` builds their image.
apiVersion: v1
kind: Pod
metadata: {name: backend, labels: {app: backend}}
spec:
  containers: [{name: web, image: "corten/demo:1", ports: [{name: http, containerPort: 8080}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: frontend, labels: {app: frontend}}
spec:
  containers: [{name: web, image: "corten/demo:1"}]
---
apiVersion: v1
kind: Pod
metadata: {name: other, labels: {app: other}}
spec:
  containers: [{name: web, image: "corten/demo:1"}]
