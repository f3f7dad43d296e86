# The format is in ../tests.rs.

# A toleration would put the pod on a node without its zone and addresses, so it is no remedy.
# ask: pod/web
# says: no cloud controller manager runs
# says: docs/guides/clouds.md
# never says: tolerations
- kind: Pod
  metadata: {name: web}
  spec: {containers: []}
  status:
    conditions:
    - type: PodScheduled
      status: "False"
      message: "0/1 nodes are available: 1 node(s) had untolerated taint(s). Node by node: h1 (taint node.cloudprovider.kubernetes.io/uninitialized=true)."
- kind: Node
  metadata: {name: h1}
  spec: {taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, value: "true", effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h1
# says: no cloud controller manager runs
# says: why pod/hcloud-cloud-controller-manager-1 -n kube-system
- kind: Node
  metadata: {name: h1}
  spec: {taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: "True"}]}
- {kind: Pod, metadata: {name: hcloud-cloud-controller-manager-1, namespace: kube-system}, spec: {containers: []}}
- {kind: Lease, metadata: {name: cloud-controller-manager, namespace: kube-system}, spec: {renewTime: "2026-01-01T11:50:00.000000Z"}}

# The controller runs, but not with the private network, and so does not know the node's address.
# ask: node/h1
# says: has not initialized h1
# says: by the name h1
# says: 10.0.0.2
# says: logs hcloud-cloud-controller-manager-1
- kind: Node
  metadata: {name: h1, annotations: {alpha.kubernetes.io/provided-node-ip: 10.0.0.2}}
  spec: {taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: "True"}]}
- kind: Pod
  metadata: {name: hcloud-cloud-controller-manager-1, namespace: kube-system}
  spec: {containers: []}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}

# The controller runs outside the cluster.
# ask: node/h1
# says: the provider ID aws:///a/i-1
# never says: no cloud controller manager runs
- kind: Node
  metadata: {name: h1}
  spec: {providerID: "aws:///a/i-1", taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: "True"}]}
- {kind: Lease, metadata: {name: cloud-controller-manager, namespace: kube-system}, spec: {renewTime: "2026-01-01T11:59:58.000000Z"}}

# ask: node/h1
# forbidden: leases
# says: has not initialized h1
# never says: no cloud controller manager runs
- kind: Node
  metadata: {name: h1}
  spec: {taints: [{key: node.cloudprovider.kubernetes.io/uninitialized, effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: "True"}]}

# ask: node/h1
# says: the machine of h1 is switched off
# says: out-of-service
- kind: Node
  metadata: {name: h1}
  spec: {taints: [{key: node.cloudprovider.kubernetes.io/shutdown, effect: NoSchedule}]}
  status: {conditions: [{type: Ready, status: Unknown}]}

# ask: node/h1
# says: the pod network of h1 is reported as unavailable
# says: RouteLimitExceeded
- kind: Node
  metadata: {name: h1}
  status: {conditions: [{type: Ready, status: "True"}, {type: NetworkUnavailable, status: "True", reason: NoRouteCreated}]}
- kind: Event
  metadata: {name: e, namespace: default}
  involvedObject: {kind: Node, uid: h1}
  reason: FailedToCreateRoute
  message: "Could not create route: RouteLimitExceeded"

# ask: service/web
# says: no cloud controller manager runs
- {kind: Service, metadata: {name: web}, spec: {type: LoadBalancer}}
- {kind: Node, metadata: {name: h1, annotations: {alpha.kubernetes.io/provided-node-ip: 10.0.0.2}}}

# ask: service/web
# says: neither location nor network zone set
- {kind: Service, metadata: {name: web}, spec: {type: LoadBalancer}}
- kind: Event
  metadata: {name: e}
  involvedObject: {kind: Service, uid: web}
  reason: SyncLoadBalancerFailed
  message: "Error syncing load balancer: neither location nor network zone set"

# ask: node/h2
# says: the nodes h1, h2 give the same address 10.0.0.1
- kind: Node
  metadata: {name: h1}
  status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.1}]}
- kind: Node
  metadata: {name: h2, annotations: {alpha.kubernetes.io/provided-node-ip: 10.0.0.1}}
  status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.2}]}

# Two sites behind NAT use the same private network.
# ask: -A
# never says: same address
- kind: Node
  metadata: {name: h1}
  status:
    conditions: [{type: Ready, status: "True"}]
    addresses: [{type: InternalIP, address: 10.0.0.1}, {type: ExternalIP, address: 203.0.113.1}]
- kind: Node
  metadata: {name: h2}
  status:
    conditions: [{type: Ready, status: "True"}]
    addresses: [{type: InternalIP, address: 10.0.0.1}, {type: ExternalIP, address: 203.0.113.2}]

# The pod had no room until an autoscaler added h2, and now waits for its volume there.
# ask: pod/web
# says: waits for its volumes or devices to be ready for h2
# never says: lower priority
- kind: Pod
  metadata: {name: web}
  spec: {containers: [], volumes: [{name: data, ephemeral: {}}]}
  status:
    nominatedNodeName: h2
    conditions: [{type: PodScheduled, status: "False", message: "0/1 nodes are available: 1 Insufficient cpu."}]

# The machine is back, and the taint that released its pods is still there.
# ask: node/h1
# says: still has the taint node.kubernetes.io/out-of-service
- kind: Node
  metadata: {name: h1}
  spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}
  status: {conditions: [{type: Ready, status: "True"}]}

# The cloud has deleted the Node, and its pod is still Ready.
# ask: pod/web
# says: the node h1 does not exist
- kind: Pod
  metadata: {name: web}
  spec: {nodeName: h1, containers: []}
  status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
