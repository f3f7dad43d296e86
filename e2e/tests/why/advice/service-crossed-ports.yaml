# The Service's port http leads to the pods' port for metrics.
#
# after: kubectl rollout status deployment/web
# ask: service/web
# cause: WrongTargetPort
# severity: Expected
# shows: targetPort: 9090
# fix: kubectl patch service/web -p '{"spec": {"ports": [{"port": 80, "targetPort": "http"}]}}'
# works: curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.spec.clusterIP}) | grep hello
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
        command: [sh, -c, 'httpd -p 9090 -h /etc; exec demo']
        ports: [{name: http, containerPort: 8080}, {name: metrics, containerPort: 9090}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 9090}]
