# The host in a URL with a password has a typing error, in a pod whose variables cannot be edited.
#
# ask: pod/web
# cause: UnknownHostName
# fill: VALUE=shop:secret@invoices
# works: kubectl exec web -- test -e /tmp/found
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
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: corten/demo:1
    command: [sh, -c, 'until nslookup -type=a ${DB_URL#*@} | grep -q ^Name:; do sleep 1; done; touch /tmp/found; exec sleep infinity']
    env: [{name: DB_URL, value: "shop:secret@invocies"}]
