# Another program on a host has the port of WireGuard.
#
# in memory: apiserver
# before: ssh h2 'socat -u UDP4-RECV:8471 /dev/null >/dev/null 2>&1 & echo $!' > holder
# ask: node/h2
# cause: WireGuardFailed
# shows: socat
# cleanup: kill $(cat holder)
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: PodTrafficEncrypted, status: "False", reason: WireGuardFailed, message: "another program has the UDP port 8471: stop it, or set the node agent's `wireguard_port`"}
