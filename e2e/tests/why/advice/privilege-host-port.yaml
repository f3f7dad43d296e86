# A user other than root listens on a low port of the node.
#
# ask: deployment/web
# cause: MissingPrivilege
# says: below 1024
# edit: s/"981"/"18981"/
# works: curl -sS -m 3 127.0.0.1:18981
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      hostNetwork: true
      nodeName: h1
      securityContext: {runAsUser: 1001}
      containers:
      - name: web
        image: corten/demo:1
        command: [httpd, -f, -p, "981"]
