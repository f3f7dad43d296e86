# The probe uses HTTPS, and the program plain HTTP.
#
# ask: deployment/web
# cause: ReadinessProbeFails
# says: it uses HTTPS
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
        command: [nc, -ll, -p, "8080", -e, sh, -c, 'printf "HTTP/1.0 200 OK\r\n\r\n"; sleep 1']
        readinessProbe: {httpGet: {path: /, port: 8080, scheme: HTTPS}, periodSeconds: 2}
