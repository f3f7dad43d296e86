# The program connects to localhost, as it did on a laptop.
#
# ask: deployment/web
# cause: ConnectsToLoopback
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
        command:
        - sh
        - -c
        - |
          # The image's wget cannot resolve names by itself.
          ip=`nslookup -type=a ${DB_ADDRESS%:*} | awk '/^Address/ && !/:53$/ {print $NF}'`
          wget -qO- ${ip:-$DB_ADDRESS} && exec demo
        env: [{name: DB_ADDRESS, value: "127.0.0.1:80"}]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: v1
kind: Pod
metadata: {name: db, labels: {app: db}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: db, image: corten/demo:1, ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 80, targetPort: 8080}]
