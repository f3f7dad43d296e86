# A node publishes no WireGuard key, because it has settings of its own.
#
# in memory: apiserver
# before: ssh h2 'sed s/90d/91d/ $CORTEN_ROOT/etc/corten/cluster.toml | corten config apply --local -'
# after: for try in $(seq 60); do corten config status | grep "of its own" && break; sleep 1; done
# ask: node/h2
# cause: WireGuardKeyMissing
# shows: h2
# shows: has settings of its own
# cleanup: corten config apply
apiVersion: v1
kind: Node
metadata:
  name: h1
  annotations:
    corten.dev/wireguard-problems: '[{"node": "h2", "cause": "NoKey"}]'
status:
  conditions:
  - {type: Ready, status: "True"}
---
apiVersion: v1
kind: Node
metadata: {name: h2}
status:
  conditions:
  - {type: Ready, status: "True"}
