# The kernel has made a failing disk read-only.
#
# in memory: apiserver
# ask: node/h1
# cause: NodeDiskFailed
# shows: (anything)
apiVersion: v1
kind: Node
metadata: {name: h1}
status:
  conditions:
  - {type: Ready, status: "False", message: 'the disk of "/var/lib/corten/node" (/dev/vdb on /var) is read-only'}
