# Nobody has approved the node's request for a new certificate.
#
# in memory: certificatesigningrequest-signing-controller
# before: files/node-request.sh h1
# ask: node/h1
# cause: NodeCertificateNotIssued
# then: kubectl patch node h1 --subresource status -p '{status: {conditions: [{type: Ready, status: "True"}]}}'
# works: kubectl get csr h1 -o jsonpath={.status.certificate} | base64 -d | openssl x509 -noout -checkend 60
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: Unknown}
