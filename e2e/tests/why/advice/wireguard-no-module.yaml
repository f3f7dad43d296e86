# A host is told to encrypt pod traffic, but its kernel has no WireGuard.
# The lab's hosts share this machine's kernel. If that has WireGuard, the case only proves that the command runs.
#
# in memory: apiserver
# before: ssh h2 'cat $CORTEN_ROOT/etc/corten/cluster.toml' | sed '/^\[networks\]/a encryption = "wireguard"' > new.toml
# before: ssh h2 corten config apply --local $PWD/new.toml
# ask: node/h2
# cause: WireGuardFailed
# confirm: | grep 'module wireguard is missing' || { test -e /sys/module/wireguard || modprobe --dry-run wireguard && echo wireguard; }
# shows: wireguard
# cleanup: sed /^encryption/d new.toml | ssh h2 corten config apply --local -; corten config apply
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: "True"}
  - {type: PodTrafficEncrypted, status: "False", reason: WireGuardFailed, message: "this kernel has no WireGuard"}
