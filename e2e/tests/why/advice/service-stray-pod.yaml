# A pod for debugging has the labels of the Deployment, and gets some of its connections.
#
# after: kubectl rollout status deployment/web
# after: kubectl wait pods --all --for=condition=Ready --timeout=3m
# after: kubectl exec debug -- httpd -p 9090
# ask: service/web
# cause: SelectorTooWide
# says: a label of its own
# shows: debug
# shows: app=web
# fix: kubectl label pod/debug app-
# works: for try in $(seq 30); do curl -fsS -m 3 $(kubectl get service/web -o jsonpath={.spec.clusterIP}); done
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
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: debug, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: debug
    image: corten/demo:1
    command: [sleep, infinity]
