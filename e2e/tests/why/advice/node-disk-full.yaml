# The disk for logs was filled.
#
# in memory: apiserver
# ask: node/h1
# cause: DiskPressure
# says: /dev/vdc on /var/log
# shows: Avail IFree
# shows: /dev/shm
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: DiskPressure, status: "True", message: 'the disk of "/var/log/pods" (/dev/vdc on /var/log) is full'}
