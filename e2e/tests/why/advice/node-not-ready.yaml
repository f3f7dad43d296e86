# The node's container runtime was stopped.
#
# in memory: apiserver
# after: corten test skip 5m --kubeconfig $(cat memory)
# ask: node/h1
# cause: NodeNotReady
# shows: node-agent
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "False", message: container runtime is down}
