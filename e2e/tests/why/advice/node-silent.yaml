# The node's agent was stopped.
#
# in memory: apiserver
# ask: node/h1
# cause: NodeSilent
# shows: node-agent
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: Unknown}
