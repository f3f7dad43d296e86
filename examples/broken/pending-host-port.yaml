# Only one pod on each node can have a host port.
#
# after: kubectl wait deployment/web --for=jsonpath={.status.availableReplicas}=$(kubectl get nodes -o name | wc -l) --timeout=2m
# ask: deployment/web
# cause: HostPortTaken
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        ports: [{containerPort: 8080, hostPort: 18080}]
