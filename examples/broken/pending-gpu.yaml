# The pod needs a GPU, and no node reports one.
#
# ask: deployment/web
# cause: ResourceNotOffered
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
        resources: {limits: {nvidia.com/gpu: 1}}
