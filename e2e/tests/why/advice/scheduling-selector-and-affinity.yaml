# The nodeSelector and the node affinity name different nodes.
#
# ask: deployment/web
# cause: NoNodeMatches
# says: nodeSelector and node affinity
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: h1}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [h2]}]}]
      containers:
      - name: web
        image: corten/demo:1
