# The format is in ../tests.rs.

# ask: node/edge
# says: edge lacks a tunnel to an API server
# says: 10.0.0.3:6443: no answer in time
- kind: Node
  metadata:
    name: edge
    annotations: {corten.dev/tunnel-problem: "the node agent has tunnels to only 2 of 3 API servers: 10.0.0.3:6443: no answer in time"}
  status: {conditions: [{type: Ready, status: "True"}]}

# The report of a node that has gone silent may be old.
# ask: node/edge
# says: has stopped reporting
# never says: tunnel
- kind: Node
  metadata:
    name: edge
    annotations: {corten.dev/tunnel-problem: "the node agent has no tunnel to any API server: 10.0.0.3:6443: no answer in time"}
  status: {conditions: [{type: Ready, status: Unknown}]}
