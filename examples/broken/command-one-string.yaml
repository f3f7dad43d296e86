# The whole command line is one item.
#
# ask: daemonset/web
# cause: CommandNotFound
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: corten/demo:1
        command: ["httpd -f -p 8080"]
