# The ConfigMap has changed after the pods of an operator's Deployment started.
#
# in memory: nodes=1
# after: kubectl wait crd/shops.example.com --for condition=Established; echo '{"apiVersion":"example.com/v1","kind":"Shop","metadata":{"name":"main"},"spec":{"restartPolicy":"Manual"}}' | kubectl create -f - -o jsonpath={.metadata.uid} > uid
# after: kubectl patch deployment web -p '{"metadata":{"ownerReferences":[{"apiVersion":"example.com/v1","kind":"Shop","name":"main","controller":true,"uid":"'$(cat uid)'"}]}}'
# after: kubectl rollout status deployment/web; sleep 2; kubectl patch configmap settings -p '{"data":{"COLOR":"blue"}}'
# ask: deployment/web
# cause: StaleConfiguration
# shows: Restart Policy:  Manual
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: shops.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: shops, kind: Shop}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {COLOR: red}
---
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
        envFrom: [{configMapRef: {name: settings}}]
