# The broker tells its clients to connect to localhost.
#
# ask: deployment/web
# cause: ConnectsToLoopback
# says: Let it advertise the name broker
# shows: name: ADVERTISED_ADDRESS
# shows: value: 127.0.0.1
apiVersion: v1
kind: Service
metadata: {name: broker}
spec:
  selector: {app: broker}
  ports: [{port: 9092}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: broker}
spec:
  selector: {matchLabels: {app: broker}}
  template:
    metadata: {labels: {app: broker}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: broker
        image: corten/demo:1
        command: [sh, -c, 'echo $ADVERTISED_ADDRESS > /tmp/index.html; exec httpd -f -p 9092 -h /tmp']
        env: [{name: ADVERTISED_ADDRESS, value: 127.0.0.1}]
---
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
        command: [sh, -c, 'until address=`timeout 2 wget -qO- $BROKER_SERVICE_HOST:9092 2>/dev/null`; do sleep 1; done; error=`wget -qO- $address:9092 2>&1` && exec demo; echo "$address:9092: ${error##*: }"; exit 1']
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
