# The custom object names a Secret that has another name.
#
# before: files/definition.sh
# after: files/reconcile.sh || true
# ask: databases.$NAMESPACE.example.com/orders
# cause: MissingReference
# edit: s/name: login$/name: orders-login/
# works: files/reconcile.sh
apiVersion: operator-reference.example.com/v1
kind: Database
metadata: {name: orders}
spec: {secretRef: {name: login}}
---
apiVersion: v1
kind: Secret
metadata: {name: orders-login}
