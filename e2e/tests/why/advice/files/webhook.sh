#!/bin/sh
# Starts webhook.py on the host h1 as the server of the Service `webhook`, and writes its CA into the
# ValidatingWebhookConfiguration that is named after the namespace. The server's process ID is in the file webhook.pid.
# usage: webhook.sh PORT
set -eu
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt -subj /CN=webhook \
    -addext "subjectAltName=DNS:webhook.$NAMESPACE.svc" -addext basicConstraints=CA:FALSE
/usr/bin/python3 files/webhook.py "$1" > webhook.log 2>&1 &
echo $! > webhook.pid
address=$(kubectl get node h1 -o 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address}')
kubectl apply -f - <<END
{apiVersion: v1, kind: Service, metadata: {name: webhook}, spec: {ports: [{port: 443}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: webhook, labels: {kubernetes.io/service-name: webhook}}
addressType: IPv4
ports: [{name: "", port: $1}]
endpoints: [{addresses: [$address]}]
END
kubectl patch validatingwebhookconfiguration "$NAMESPACE" --type json \
    -p "[{op: add, path: /webhooks/0/clientConfig/caBundle, value: $(base64 -w 0 tls.crt)}]"
until curl -sk -o /dev/null "https://$address:$1"; do kill -0 "$(cat webhook.pid)"; sleep 0.2; done
