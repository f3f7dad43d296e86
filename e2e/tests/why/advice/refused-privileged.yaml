# The container is privileged, and the namespace admits only baseline pods.
#
# before: kubectl label namespace $NAMESPACE pod-security.kubernetes.io/enforce=baseline
# ask: deployment/web
# cause: PodSecurity
# edit: s/privileged: true/privileged: false/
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
        securityContext: {privileged: true}
