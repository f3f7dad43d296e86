# The selector does not match the labels of the pods.
#
# ask: service/web
# cause: SelectorMatchesNothing
# says: deployment/web come closest, with app=web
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
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: webapp}
  ports: [{port: 80, targetPort: 8080}]
