# On a cluster with Cilium, this lets all pods reach Corten's DNS, which runs on each pod's own host.
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata:
  name: allow-dns
spec:
  endpointSelector: {}
  # Without this, the policy would restrict the egress of pods that no other policy selects.
  enableDefaultDeny:
    egress: false
    ingress: false
  egress:
    - toEntities: [host]
      toPorts:
        - ports:
            - {port: "53", protocol: ANY}
