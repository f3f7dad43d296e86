# No controller sets one of two readiness gates.
#
# in memory: nodes=1
# after: kubectl wait pod -l app=web --for create; kubectl wait pod -l app=web --for condition=ContainersReady
# after: echo '{"status":{"conditions":[{"type":"example.com/warm","status":"True"}]}}' > warm; kubectl patch $(kubectl get pods -o name) --subresource status --patch-file warm; corten test skip 3m --kubeconfig $(cat memory)
# ask: deployment/web
# cause: ReadinessGate
# says: example.com/balanced
# then: kubectl get deployment web -o jsonpath={.spec.template.spec.readinessGates} | grep example.com/warm
# works: for pod in $(kubectl get pods -o name); do kubectl patch $pod --subresource status --patch-file warm; done; kubectl rollout status deployment/web --watch=false | grep successfully
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      readinessGates: [{conditionType: example.com/warm}, {conditionType: example.com/balanced}]
      containers:
      - name: web
        image: corten/demo:1
