# The probe uses plain HTTP for a port with TLS. The API server on the same host stands in for the program.
#
# ask: deployment/web
# cause: ReadinessProbeFails
# says: it uses plain HTTP
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      hostNetwork: true
      nodeName: h1
      containers:
      - name: web
        image: corten/demo:1
        command: [sleep, infinity]
        readinessProbe: {httpGet: {path: /livez, port: 6443}, periodSeconds: 2}
