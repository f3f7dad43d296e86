# The Secret was created by hand in another cluster.
#
# ask: deployment/web
# cause: MissingSecret
# says: the Secret settings does not exist
# fill: VALUE=example
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        env:
        - {name: PASSWORD, valueFrom: {secretKeyRef: {name: settings, key: password}}}
