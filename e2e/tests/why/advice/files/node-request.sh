#!/bin/sh
# Asks, as the agent of a node does, for a client certificate that lasts one hour.
# usage: node-request.sh NODE
set -eu
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout node.key -out node.csr -subj "/O=system:nodes/CN=system:node:$1"
kubectl create clusterrolebinding requests --clusterrole system:node-bootstrapper --group system:nodes
kubectl create --as "system:node:$1" --as-group system:nodes --validate=false -f - <<END
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: $1}
spec:
  signerName: kubernetes.io/kube-apiserver-client-kubelet
  usages: [digital signature, client auth]
  expirationSeconds: 3600
  request: $(base64 -w 0 node.csr)
END
