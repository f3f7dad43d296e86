# The probe has a port that is neither of the two that the program opens.
#
# ask: deployment/web
# cause: ReadinessProbeFails
# says: declares other ports
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        command: [sh, -c, 'httpd -p 9090; exec demo']
        ports: [{containerPort: 8080}, {containerPort: 9090}]
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 2}
