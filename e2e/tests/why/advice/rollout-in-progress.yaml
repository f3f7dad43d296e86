# Nothing is wrong: the rollout waits for minReadySeconds.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web; kubectl patch deployment web -p '{"spec":{"minReadySeconds":30}}'; corten test skip 1m --kubeconfig $(cat memory); kubectl rollout restart deployment/web
# ask: deployment/web
# cause: Progressing
# says: its rollout is in progress
# shows: successfully rolled out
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
