# The operator watches another namespace than that of the custom object.
#
# before: files/definition.sh
# before: kubectl create clusterrole $NAMESPACE --verb list,watch --resource databases.$NAMESPACE.example.com
# before: kubectl create clusterrolebinding $NAMESPACE --clusterrole $NAMESPACE --serviceaccount $NAMESPACE:default
# ask: databases.$NAMESPACE.example.com/orders
# cause: OperatorAbsent
# says: watches only the namespace default
# works: for watched in $(kubectl logs deployment/operator); do kubectl get databases.$NAMESPACE.example.com -n $watched --as system:serviceaccount:$NAMESPACE:default; done | grep orders
apiVersion: operator-namespace.example.com/v1
kind: Database
metadata: {name: orders}
spec: {secretRef: {name: login}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: operator
        image: corten/demo:1
        command: [sh, -c, 'echo $WATCH_NAMESPACE | tr , " "; exec sleep 9999']
        env: [{name: WATCH_NAMESPACE, value: default}]
