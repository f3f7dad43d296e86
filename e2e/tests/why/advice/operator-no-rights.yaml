# The operator was installed without its roles.
#
# in memory: nodes=1
# before: files/definition.sh
# after: kubectl rollout status deployment/database-operator; corten test skip 1m --kubeconfig $(cat memory)
# ask: databases.$NAMESPACE.example.com/orders
# cause: OperatorAbsent
# shows: database-operator
apiVersion: operator-no-rights.example.com/v1
kind: Database
metadata: {name: orders}
spec: {secretRef: {name: login}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: database-operator}
spec:
  selector: {matchLabels: {app: database-operator}}
  template:
    metadata: {labels: {app: database-operator}}
    spec:
      containers:
      - name: database-operator
        image: corten/demo:1
