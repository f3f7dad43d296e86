#!/bin/sh
# Does one step of an operator: reads the Secret of the Database `orders`, and reports the result in its status. Fails if
# the Secret cannot be read.
set -eu
database="databases.$NAMESPACE.example.com/orders"
report() {
    kubectl patch "$database" --subresource status --type merge -p "{status: {conditions: [{type: Ready, $1}]}}"
}
secret=$(kubectl get "$database" -o 'jsonpath={.spec.secretRef.name}')
if ! kubectl get secret "$secret"; then
    report "status: 'False', reason: Failed, message: cannot read $secret"
    exit 1
fi
report "status: 'True', reason: Running"
