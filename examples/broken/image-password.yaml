# The password has been changed. Put a registry of your own in place of private.example.com.
#
# before: kubectl create secret docker-registry regcred --docker-server=private.example.com --docker-username=corten --docker-password=old
# ask: deployment/web
# cause: CredentialsRefused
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
