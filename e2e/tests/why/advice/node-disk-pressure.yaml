# A disk of a node with upstream's kubelet was filled.
#
# in memory: apiserver
# ask: node/h1
# cause: DiskPressure
# shows: Avail IFree
# shows: /dev/shm
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: DiskPressure, status: "True", message: kubelet has disk pressure}
