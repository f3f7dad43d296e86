# The container requests no memory, so the kernel kills it first when its node runs out.
#
# in memory: nodes=1
# after: kubectl rollout status deployment/web; kubectl label node node-1 simulation.corten.dev/node-
# after: kubectl patch $(kubectl get pods -o name) --subresource status --type merge -p '{"status":{"conditions":[],"containerStatuses":[{"name":"web","image":"corten/demo:1","imageID":"","ready":false,"restartCount":0,"state":{"terminated":{"exitCode":137,"reason":"OOMKilled"}}}]}}'
# ask: deployment/web
# cause: NodeOutOfMemory
# fill: AMOUNT=128Mi
# then: kubectl label node node-1 simulation.corten.dev/node=true
# works: kubectl get pods -o jsonpath={.items[*].status.qosClass} | grep -x Burstable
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
