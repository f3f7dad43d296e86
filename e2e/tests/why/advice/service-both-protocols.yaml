# The Service has one port for UDP and TCP, and the targetPort for TCP is wrong.
#
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: WrongTargetPort
# works: curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.spec.clusterIP}):67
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
        command: [sh, -c, 'echo interface lo > /tmp/conf; udhcpd -f /tmp/conf & exec demo']
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: udp, port: 67, protocol: UDP}, {name: tcp, port: 67}]
