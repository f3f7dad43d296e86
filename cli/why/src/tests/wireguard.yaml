# The format is in ../tests.rs.

# Both nodes report the pair, which is one cause.
# ask: -A
# says: h2 and h3 cannot reach each other's WireGuard port
# says: h3 listens on UDP port 8471, and has InternalIP 10.0.0.3, ExternalIP 203.0.113.3.
# never says: h3 and h2
- kind: Node
  metadata:
    name: h2
    annotations: {corten.dev/wireguard-problems: '[{"node": "h3", "cause": "NoHandshake"}]'}
  status: {conditions: [{type: Ready, status: "True"}]}
- kind: Node
  metadata:
    name: h3
    annotations:
      corten.dev/wireguard: '{"publicKey": "", "port": 8471, "phase": "Enforcing"}'
      corten.dev/wireguard-problems: '[{"node": "h2", "cause": "NoHandshake"}]'
  status:
    addresses: [{type: InternalIP, address: 10.0.0.3}, {type: ExternalIP, address: 203.0.113.3}, {type: Hostname, address: h3}]
    conditions: [{type: Ready, status: "True"}]

# The node that has copied a key reports nothing itself.
# ask: node/h3
# says: h3 publishes the WireGuard key of another node
# says: h2 reports this.
- kind: Node
  metadata:
    name: h2
    annotations: {corten.dev/wireguard-problems: '[{"node": "h3", "cause": "ForeignKey"}]'}
  status: {conditions: [{type: Ready, status: "True"}]}
- kind: Node
  metadata: {name: h3}
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h2
# says: h1 publishes no WireGuard key
# never says: ProxyCommand
- kind: Node
  metadata:
    name: h2
    annotations:
      corten.dev/wireguard-problems: '[{"node": "h1", "cause": "NoKey"}, {"node": "-oProxyCommand=x", "cause": "NoKey"}]'
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h2
# says: h2 cannot set up WireGuard
# says: this kernel has no WireGuard
- kind: Node
  metadata: {name: h2}
  status:
    conditions:
    - {type: Ready, status: "False", message: "pod traffic must be encrypted, but this kernel has no WireGuard"}
    - {type: PodTrafficEncrypted, status: "False", reason: WireGuardFailed, message: this kernel has no WireGuard}
