# The host was switched off for longer than its certificate lasts.
#
# in memory: certificatesigningrequest-signing-controller
# before: files/node-request.sh h1
# after: kubectl certificate approve h1; kubectl wait csr/h1 --for=jsonpath={.status.certificate}; corten test skip 2h --kubeconfig $(cat memory)
# ask: node/h1
# cause: NodeCertificateExpired
# shows: EXPIRY
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: Unknown}
