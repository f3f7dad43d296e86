# The host in a URL with a password has a typing error, and running pods keep what they have read from the ConfigMap.
#
# ask: deployment/web
# cause: UnknownHostName
# edit: s/@invocies/@invoices/
# works: kubectl exec deployment/web -- test -e /tmp/found
apiVersion: v1
kind: Service
metadata: {name: invoices}
spec:
  selector: {app: invoices}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: invoices, labels: {app: invoices}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: invoices
    image: corten/demo:1
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {DB_URL: "shop:secret@invocies"}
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
        command: [sh, -c, 'until nslookup -type=a ${DB_URL#*@} | grep -q ^Name:; do sleep 1; done; touch /tmp/found; exec sleep infinity']
        envFrom: [{configMapRef: {name: settings}}]
