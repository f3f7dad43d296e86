# The registry needs a login. Put one of your own in place of private.example.com.
#
# ask: deployment/web
# cause: PullDenied
# fill: USER=corten PASSWORD=s3cret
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
        image: private.example.com/team/web:1
        imagePullPolicy: Always
