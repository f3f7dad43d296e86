# The program fails because its database does, which lacks a ConfigMap.
#
# ask: deployment/web
# cause: MissingConfigMap
# says: cannot reach service/db
# fill: KEY=a VALUE=b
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
        command: [sh, -c, 'wget -qO- $DB_SERVICE_HOST && exec demo']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: db, image: corten/demo:1, ports: [{containerPort: 8080}], envFrom: [{configMapRef: {name: db}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 80, targetPort: 8080}]
