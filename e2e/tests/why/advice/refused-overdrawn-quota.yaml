# The quota was lowered below what runs, and the user who wants a restart may not create pods.
#
# before: kubectl create role ann --verb get,list --resource '*.*'; kubectl create rolebinding ann --role ann --user ann
# before: kubectl create role quotas --verb patch --resource resourcequotas; kubectl create rolebinding quotas --role quotas --user ann
# after: kubectl rollout status deployment/web; sleep 2; kubectl create quota team --hard pods=0
# after: kubectl wait quota/team --for jsonpath={.status.used.pods}=1; kubectl patch configmap settings -p '{data: {COLOR: blue}}'
# ask: deployment/web --as ann
# cause: StaleConfiguration
# says: is below what the namespace uses
# then: kubectl rollout restart deployment/web
# works: kubectl exec deployment/web -- env | grep COLOR=blue
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {COLOR: red}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: corten/demo:1
        envFrom: [{configMapRef: {name: settings}}]
