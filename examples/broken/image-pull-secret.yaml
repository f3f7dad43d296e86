# The pull Secret is in another namespace. Put a registry of your own in place of private.example.com.
#
# ask: deployment/web
# cause: MissingPullSecret
# fill: USER=corten PASSWORD=s3cret
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      imagePullSecrets: [{name: regcred}]
      containers:
      - name: web
        image: private.example.com/team/web:1
        imagePullPolicy: Always
