# Programs outside pods take the node's memory.
#
# in memory: apiserver
# ask: node/h1
# cause: MemoryPressure
# shows: RSS COMMAND
# shows: corten
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: MemoryPressure, status: "True"}
