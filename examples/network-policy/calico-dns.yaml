# On a cluster with Calico, this lets all pods reach Corten's DNS, which runs on each pod's own host. Calico sees a query
# after its port has been translated from 53 to 10253. Replace 10.96.0.10 if your setting `networks.dns` differs.
apiVersion: crd.projectcalico.org/v1
kind: Tier
metadata: {name: corten-dns}
# All other traffic passes on to your own policies.
spec: {order: 100, defaultAction: Pass}
---
apiVersion: crd.projectcalico.org/v1
kind: GlobalNetworkPolicy
metadata: {name: corten-dns.allow}
spec:
  tier: corten-dns
  selector: has(projectcalico.org/namespace)
  types: [Egress]
  egress:
    - {action: Allow, protocol: UDP, destination: {nets: [10.96.0.10/32], ports: [10253]}}
    - {action: Allow, protocol: TCP, destination: {nets: [10.96.0.10/32], ports: [10253]}}
