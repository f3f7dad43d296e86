# Each replica needs a node of its own, and there are fewer nodes than replicas.
#
# after: kubectl wait deployment/web --for=jsonpath={.status.availableReplicas}=$(kubectl get nodes -o name | wc -l) --timeout=2m
# ask: deployment/web
# cause: PodAntiAffinity
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {labelSelector: {matchLabels: {app: web}}, topologyKey: kubernetes.io/hostname}
      containers:
      - name: web
        image: corten/demo:1
