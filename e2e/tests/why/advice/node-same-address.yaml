# The second host was given the --node-ip of the first.
#
# in memory: apiserver
# ask: node/h1
# cause: NodeAddressShared
# shows: h2
# shows: 192.0.2.1
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  addresses: [{type: InternalIP, address: 192.0.2.1}]
---
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: "True"}
  addresses: [{type: InternalIP, address: 192.0.2.1}]
