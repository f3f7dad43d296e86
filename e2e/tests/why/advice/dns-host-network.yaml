# A pod in the host's network looks up a Service with the host's DNS.
#
# after: kubectl rollout status deployment/client; kubectl rollout status deployment/web
# ask: http://web --from deployment/client
# cause: ClusterDNSUnused
# works: kubectl exec deployment/client -- timeout 3 nslookup -type=a web.$NAMESPACE.svc.cluster.local | grep ^Name:
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      hostNetwork: true
      containers:
      - name: client
        image: corten/demo:1
        command: [sleep, infinity]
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
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
