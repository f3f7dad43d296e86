apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, color: "{{ .Values.color }}"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        # The delay gives a test the time to interrupt Helm while it waits.
        readinessProbe: {tcpSocket: {port: 8080}, initialDelaySeconds: 8, periodSeconds: 1}
