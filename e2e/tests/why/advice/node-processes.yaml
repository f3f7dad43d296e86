# Programs outside pods take the node's process IDs.
#
# in memory: apiserver
# ask: node/h1
# cause: PIDPressure
# shows: NLWP COMMAND
# shows: corten
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: PIDPressure, status: "True"}
