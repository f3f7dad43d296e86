# One pod of the workload is ready without listening, because there is no readiness probe.
#
# after: kubectl rollout status deployment/web
# after: kubectl exec deployment/web -- sh -c 'until kill $(pidof httpd); do sleep 1; done; httpd -p 9090 -h /tmp/www'
# ask: service/web
# cause: WrongTargetPort
# says: some of its pods are ready
# shows: containers:
# shows: replicas: 2
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
