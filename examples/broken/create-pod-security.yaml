# The namespace admits only restricted pods.
#
# before: kubectl label namespace $NAMESPACE pod-security.kubernetes.io/enforce=restricted
# ask: deployment/web
# cause: PodSecurity
# says: runAsNonRoot":true
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
