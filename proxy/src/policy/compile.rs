//! Compiles NetworkPolicies to nftables tables, without I/O. Local pods with the same policies and named ports form a
//! group, which has one chain.
//!
//! ```text
//!  bridge prerouting ─ vmap @veths ─▶ the pod's chain: its own source address, or drop
//!  inet forward ─ replies pass ─ local address not in @known: drop
//!               ├ saddr vmap @egress  ─▶ group: in one of four sets, or drop
//!               └ daddr vmap @ingress ─▶ group: likewise
//! ```
//!
//! Every packet that a client sends is checked, not only the first of a connection, so revoking a rule cuts open
//! connections. Invariant: the number of lookups for a packet does not depend on the number of policies or pods.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::rules::ip::Family;
use corten_api::rules::network_policy::known_set;
use corten_proxy_core::policy::PodInfo;
use corten_proxy_core::policy::budget::{Budget, OverBudget};
use corten_proxy_core::policy::ranges::{self, Addresses};
use corten_proxy_core::policy::rule::{self, Direction};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use sha2::{Digest, Sha256};

use super::allowed::{Allowed, Sets};
use super::drops;
use super::snapshot::{Index, Snapshot};
use super::table::{Table, Tables};
use crate::host::VXLAN_PORT;

/// The nftables rule that accepts IPv6 neighbor discovery. Unlike ARP, neighbor discovery between the pods of a bridge
/// passes the IP hooks. A routed packet cannot match, because its hop limit is below 255.
const NEIGHBOR_DISCOVERY: &str =
    "ip6 hoplimit 255 icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept";

/// Pods of this node that have the same policies and named ports for one direction, and therefore share an nftables
/// chain.
struct Group<'a> {
    policies: Vec<&'a NetworkPolicy>,
    /// Any one pod of the group, which stands for all of them.
    pod: &'a PodInfo,
    direction: Direction,
}

/// The groups of pods in one namespace, by the name of the nftables chain that each group shares.
type Groups<'a> = BTreeMap<String, Group<'a>>;

/// Builds the nftables tables that enforce NetworkPolicies for the pods of the snapshot's node.
pub fn compile(snapshot: &Snapshot) -> Tables {
    compile_within(snapshot, &Budget::FULL)
}

/// Builds the nftables tables for `snapshot`. Each namespace may spend at most `budget` for each address family.
fn compile_within(snapshot: &Snapshot, budget: &Budget) -> Tables {
    let mut tables = Tables::default();
    // The VXLAN check also applies to reply packets, so it must come before the rule that accepts replies.
    add_tunnel_check(&mut tables.inet, &snapshot.pod_cidrs);
    let opening = [
        // A SYN opens a connection, so it is checked even if conntrack takes it for a reply. The entry may come from a
        // packet that a pod has forged before its source addresses were checked.
        "ct direction reply tcp flags & (syn | ack) != syn accept",
        "ct direction reply meta l4proto != tcp accept",
        "ct state related accept",
        NEIGHBOR_DISCOVERY,
    ];
    tables
        .inet
        .chain("forward")
        .extend(opening.map(str::to_owned));
    tables
        .bridge
        .chain("forward")
        .push(NEIGHBOR_DISCOVERY.to_owned());
    tables
        .bridge
        .chain("prerouting")
        .push("iifname vmap @veths".to_owned());
    // Drop frames from the interfaces of unknown pods: a pod may run before the proxy knows it, or after it is deleted.
    // The prefixes `ve0` to `vef` do not match `veth*` or the interface names of other programs.
    let unknown = (0..16_u8).map(|digit| format!("iifname \"ve{digit:x}*\" drop"));
    tables.bridge.chain("prerouting").extend(unknown);
    // Drop IP packets in frames to the link-local control MAC addresses (`01:80:c2:00:00:0x`), because a bridge hands
    // such frames to the host without filtering them. No control protocol runs over IP, so the rule can apply to all
    // interfaces. That avoids a pattern for interface names, which could also match the interfaces of other programs.
    tables
        .inet
        .chain("prerouting")
        .push("ether daddr 01:80:c2:00:00:00/44 drop".to_owned());
    tables.bridge.set("veths", "ifname : verdict");
    tables.bridge.set("isolated", "ifname");
    for cidr in &snapshot.pod_cidrs {
        add_family(&mut tables, snapshot, cidr.trunc(), budget);
    }
    if let Some(bridge) = snapshot
        .cni_bridge
        .as_ref()
        .filter(|_| isolates_any(snapshot))
    {
        // Link-local, broadcast and multicast packets are not addressed to a pod's IP, and on a CNI bridge the port's
        // name does not identify the pod either. They cannot be checked against policies, so they are dropped.
        let rules = [
            "ip6 daddr fe80::/10",
            "meta pkttype { broadcast, multicast }",
        ];
        tables
            .inet
            .chain("forward")
            .extend(rules.map(|it| format!("iifname \"{bridge}\" oifname \"{bridge}\" {it} drop")));
    }
    tables
}

fn isolates_any(snapshot: &Snapshot) -> bool {
    let mut local = snapshot.pods.iter().filter(|pod| pod.node == snapshot.node);
    local.any(|pod| {
        snapshot.policies.iter().any(|policy| {
            Direction::ALL
                .into_iter()
                .any(|direction| rule::isolates(policy, pod, direction))
        })
    })
}

/// Adds rules that stop pods from sending packets to a node's VXLAN port. A node decapsulates whatever arrives there
/// without checking the sender, and the inner packet may have any source address.
///
/// After NAT the source address does not show whether a pod sent the packet. Replies and DNATed packets are therefore
/// dropped too, since the nodes' own tunnel packets are never either.
fn add_tunnel_check(inet: &mut Table, cidrs: &[IpNet]) {
    let rule = |condition: &str| format!("udp dport {VXLAN_PORT} {condition} drop");
    inet.chain("forward").push(rule("ct direction reply"));
    for hook in ["input", "forward"] {
        inet.chain(hook).push(rule("ct status dnat"));
        for &cidr in cidrs {
            let from_pod = format!("{} saddr {}", Family::of(cidr).nft(), cidr.trunc());
            inet.chain(hook).push(rule(&from_pod));
            // The kernel has reassembled fragments before these hooks, so whatever is still a fragment is dropped. It
            // may lack the transport header that the rules on the VXLAN port need.
            if Family::of(cidr) == Family::V6 {
                inet.chain(hook)
                    .push(format!("{from_pod} exthdr frag exists drop"));
            }
        }
    }
}

/// The name that the node agent gives to the host's end of the veth pair of the pod with this UID.
pub fn veth_name(uid: &str) -> String {
    format!("ve{}", digest(uid, 6))
}

fn add_family(tables: &mut Tables, snapshot: &Snapshot, cidr: IpNet, budget: &Budget) {
    let Tables { inet, bridge, .. } = tables;
    let family = Family::of(cidr);
    let ip = family.nft();
    let kind = family.nft_type();
    let known = known_set(family);
    let probe = corten_net::probe::address(cidr);
    // The node agent tests the host's firewall with UDP packets to this address and port, so they must pass.
    inet.chain("probe").push(format!(
        "{ip} daddr {probe} udp dport {} accept",
        corten_net::probe::PORT
    ));
    if !snapshot.has_cni {
        inet.chain("forward").extend([
            format!("{ip} saddr {probe} jump probe"),
            format!("{ip} saddr {cidr} {ip} saddr != @{known} drop"),
            format!("{ip} daddr {cidr} {ip} daddr != @{known} drop"),
        ]);
    }
    inet.chain("forward").extend([
        format!("{ip} saddr . {ip} daddr @self-{ip} accept"),
        format!("{ip} saddr vmap @egress-{ip}"),
        format!("{ip} daddr vmap @ingress-{ip}"),
    ]);
    // Broadcast, multicast and link-local packets reach a pod without being addressed to its IP, so they are dropped
    // for isolated pods.
    bridge
        .chain("forward")
        .push(format!("{ip} daddr != {cidr} oifname @isolated drop"));
    let index = Index::new(snapshot, family);
    let local = || {
        index
            .members
            .iter()
            .filter(|(_, pod)| pod.node == snapshot.node)
    };
    let commented =
        local().map(|(address, pod)| (address.to_string(), format!("comment \"{}\"", uid(pod))));
    inet.set(known, kind).extend(commented);
    let hairpins = local().map(|(address, _)| (format!("{address} . {address}"), String::new()));
    inet.set(&format!("self-{ip}"), &format!("{kind} . {kind}"))
        .extend(hairpins);
    local().for_each(|(_, pod)| add_source_check(bridge, pod));
    let namespaces = add_jumps(tables, snapshot, &index);
    add_groups(tables, namespaces, &index, budget);
}

/// Adds the chains and sets of all groups of pods, as far as their namespaces' shares of the node's budget allow.
fn add_groups<'a>(
    tables: &mut Tables,
    namespaces: BTreeMap<&'a str, Groups<'a>>,
    index: &Index<'a>,
    budget: &Budget,
) {
    let namespaces = Vec::from_iter(namespaces);
    let results = budget.divide(&namespaces, |(_, groups), share| {
        expand(groups, index, share)
    });
    for ((namespace, groups), result) in namespaces.into_iter().zip(results) {
        // If a namespace is over its budget, all of its chains drop everything. If only the chains past the limit did,
        // a new pod could change which pods are cut off.
        let all = result.unwrap_or_else(|OverBudget| {
            tables.over_budget.insert(namespace.to_owned());
            groups.values().map(|_| Sets::default()).collect()
        });
        for ((chain, group), sets) in groups.iter().zip(all) {
            add_lookups(&mut tables.inet, chain, sets, group.direction, index.family);
        }
    }
}

/// Fills the verdict maps that send the packets of each isolated pod to the chain of its group (the pods with the same
/// policies). Returns the groups by namespace.
fn add_jumps<'a>(
    tables: &mut Tables,
    snapshot: &'a Snapshot,
    index: &Index<'a>,
) -> BTreeMap<&'a str, Groups<'a>> {
    let Tables { inet, bridge, .. } = tables;
    let ip = index.family.nft();
    let kind = index.family.nft_type();
    let mut namespaces: BTreeMap<&'a str, Groups<'a>> = BTreeMap::new();
    for direction in Direction::ALL {
        let mut jumps = Vec::new();
        for &(address, pod) in index
            .members
            .iter()
            .filter(|(_, pod)| pod.node == snapshot.node)
        {
            let all = snapshot.policies.iter().map(|policy| &**policy);
            let policies: Vec<_> = all
                .filter(|policy| rule::isolates(policy, pod, direction))
                .collect();
            if policies.is_empty() {
                continue;
            }
            let chain = chain_name(&policies, pod, direction, index.family);
            jumps.push((address.to_string(), format!(": jump {chain}")));
            let groups = namespaces.entry(pod.namespace()).or_default();
            groups.entry(chain).or_insert(Group {
                policies,
                pod,
                direction,
            });
            if direction == Direction::Ingress {
                let veth = format!("\"{}\"", veth_name(uid(pod)));
                bridge.set("isolated", "ifname").insert(veth, String::new());
            }
        }
        inet.set(
            &format!("{}-{ip}", direction.name()),
            &format!("{kind} : verdict"),
        )
        .extend(jumps);
    }
    namespaces
}

/// Adds the bridge chain that stops `pod` from spoofing addresses. Policies identify pods by address, so a pod may use
/// and advertise only its own. The chain also drops link-local traffic, and VLAN-tagged frames, which the IP hooks do
/// not see.
fn add_source_check(bridge: &mut Table, pod: &PodInfo) {
    let veth = veth_name(uid(pod));
    let rules = pod.ips.iter().flat_map(|address| match address {
        IpAddr::V4(_) => vec![
            format!("ether type ip ip saddr {address} accept"),
            format!("ether type arp arp saddr ip {address} accept"),
        ],
        IpAddr::V6(v6) => vec![
            // Drop fragmented packets that could be neighbor discovery, which uses the hop limit 255 and must not be
            // fragmented (RFC 6980). UDP is exempt, because multicast DNS has the same hop limit and may be fragmented.
            "ip6 hoplimit 255 frag nexthdr != udp drop".to_owned(),
            // `@th,64,128` is the target address of the neighbor advertisement. nft has a name for that field only
            // since 1.0.9.
            format!("ether type ip6 ip6 saddr {address} icmpv6 type nd-neighbor-advert @th,64,128 {:#x} accept", v6.to_bits()),
            "icmpv6 type nd-neighbor-advert drop".to_owned(),
            format!("ether type ip6 ip6 saddr {address} accept"),
            "ether type ip6 ip6 saddr fe80::/10 icmpv6 type { nd-neighbor-solicit, mld2-listener-report } accept".to_owned(),
        ],
    });
    *bridge.chain(&veth) = rules.chain(["drop".to_owned()]).collect();
    bridge
        .set("veths", "ifname : verdict")
        .insert(format!("\"{veth}\""), format!(": goto {veth}"));
}

/// The name of the nftables chain for `pod`. Pods with the same namespace, policies and numbers of named ports get the
/// same name.
fn chain_name(
    policies: &[&NetworkPolicy],
    pod: &PodInfo,
    direction: Direction,
    family: Family,
) -> String {
    let rules = || {
        policies
            .iter()
            .flat_map(|policy| rule::rules(policy, direction))
    };
    let names: Vec<_> = policies
        .iter()
        .flat_map(|policy| &policy.metadata.name)
        .collect();
    let named = rules()
        .flat_map(|rule| rule.ports)
        .filter(|port| direction == Direction::Ingress && rule::resolve(port, None).is_none());
    let numbers: Vec<_> = named.map(|port| rule::resolve(port, Some(pod))).collect();
    let identity = digest(&format!("{} {names:?} {numbers:?}", pod.namespace()), 12);
    format!("{}-{}-{identity}", direction.name(), family.nft())
}

/// Computes the allowed peers and ports for each group of pods in one namespace, in the order of `groups`.
fn expand<'a>(
    groups: &Groups<'a>,
    index: &Index<'a>,
    budget: &mut Budget,
) -> Result<Vec<Sets>, OverBudget> {
    let mut all = Vec::new();
    for group in groups.values() {
        let mut allowed = Allowed::default();
        for &policy in &group.policies {
            for rule in rule::rules(policy, group.direction) {
                allowed.add(rule, group.pod, group.direction, index, budget)?;
            }
        }
        all.push(allowed.into_sets(budget)?);
    }
    Ok(all)
}

fn add_lookups(
    table: &mut Table,
    chain: &str,
    allowed: Sets,
    direction: Direction,
    family: Family,
) {
    let peer = match direction {
        Direction::Egress => "daddr",
        Direction::Ingress => "saddr",
    };
    // Each pair is the nftables expression that is looked up in a set, and the type of that set.
    let by_address = (
        format!("{} {peer}", family.nft()),
        family.nft_type().to_owned(),
    );
    let by_port = (
        format!("{} . meta l4proto . th dport", by_address.0),
        format!("{} . inet_proto . inet_service", by_address.1),
    );
    let mut lookup =
        |name: &str, (key, kind): &(String, String), flags: &str, elements: Vec<String>| {
            if !elements.is_empty() {
                let set = format!("{chain}-{name}");
                let elements = elements.into_iter().map(|element| (element, String::new()));
                table.set(&set, &format!("{kind}{flags}")).extend(elements);
                table.chain(chain).push(format!("{key} @{set} return"));
            }
        };
    lookup(
        "pods",
        &by_address,
        "",
        allowed.pods.iter().map(ToString::to_string).collect(),
    );
    let pod_ports = allowed
        .pod_ports
        .iter()
        .map(|(ip, ports)| format!("{ip} . {} . {}", ports.protocol, ports.first));
    lookup("pod-ports", &by_port, "", pod_ports.collect());
    let addresses = |(first, last): Addresses| {
        range(
            ranges::address(first, family),
            ranges::address(last, family),
        )
    };
    let blocks: Vec<String> = allowed.blocks.into_iter().map(addresses).collect();
    // An interval set is named after its contents, so that a change replaces the set instead of splitting its ranges in
    // place.
    let mut intervals = |key: &(String, String), elements: Vec<String>| {
        lookup(
            &digest(&elements.join(","), 12),
            key,
            "; flags interval",
            elements,
        );
    };
    intervals(&by_address, blocks);
    // Each protocol gets its own set, because with nft 1.0.6 the kernel refuses `meta l4proto` in the key of an
    // interval set.
    for protocol in rule::PROTOCOLS {
        let key = format!("meta l4proto {protocol} {} . th dport", by_address.0);
        let kind = format!("{} . inet_service", by_address.1);
        let elements = allowed
            .block_ports
            .iter()
            .filter(|(_, ports)| ports.protocol == protocol)
            .map(|(ips, ports)| {
                format!("{} . {}", addresses(*ips), range(ports.first, ports.last))
            });
        intervals(&(key, kind), elements.collect());
    }
    drops::add_record(table, chain, family);
    // Packets are dropped instead of rejected. The client then retransmits, which hides the delay until this node
    // learns of a new peer.
    table.chain(chain).push("drop".to_owned());
}

fn range<T: PartialEq + std::fmt::Display>(first: T, last: T) -> String {
    if first == last {
        first.to_string()
    } else {
        format!("{first}-{last}")
    }
}

/// The UID under which the node agent knows the pod. It is safe to put into an nft script without escaping.
fn uid(pod: &PodInfo) -> &str {
    corten_api::rules::pod::uid_on_node(&pod.metadata)
}

/// The first `bytes` bytes of the SHA-256 of `text`, in hex. With a weaker hash, users could choose names that collide,
/// and so put their pods in the policy chain of other pods.
fn digest(text: &str, bytes: usize) -> String {
    Sha256::digest(text.as_bytes())[..bytes]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, from_value, json};

    use super::*;

    /// A snapshot with the namespaces `large` and `small`, which have one pod each. The policy in `large` has `rule`,
    /// and the policy in `small` allows one peer.
    fn snapshot(rule: &Value) -> Snapshot {
        let mut snapshot = Snapshot {
            node: "n".to_owned(),
            pod_cidrs: vec!["10.0.0.0/24".parse().unwrap()],
            ..Snapshot::default()
        };
        let small = json!({"from": [{"podSelector": {}}]});
        for (namespace, ip, rule) in [("large", "10.0.0.2", rule), ("small", "10.0.0.3", &small)] {
            let metadata = json!({"namespace": namespace, "name": "p", "uid": namespace});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": "n", "containers": []}, "status": {"podIPs": [{"ip": ip}]}});
            let policy = json!({"metadata": metadata, "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [rule]}});
            snapshot.pods.push(Arc::new(from_value(pod).unwrap()));
            snapshot
                .policies
                .push(Arc::new(from_value(policy).unwrap()));
        }
        snapshot
    }

    #[test]
    fn a_mirror_pod_has_the_link_of_its_static_pod_unless_the_annotation_is_no_digest() {
        let digest = "0123456789abcdef0123456789abcdef";
        for (annotation, uid) in [(digest, digest), ("small", "large")] {
            let mut given = snapshot(&json!({}));
            let annotations = json!({corten_api::rules::keys::MIRROR_POD: annotation});
            Arc::make_mut(&mut given.pods[0]).metadata.annotations =
                from_value(annotations).unwrap();
            let tables = format!("{:?}", compile(&given));
            assert!(tables.contains(&veth_name(uid)), "{annotation}");
        }
    }

    // A recent kernel gives the same verdicts without the rule against fragments, so the test can only check that the
    // rule is there.
    #[test]
    fn what_is_still_a_fragment_after_reassembly_is_dropped() {
        let mut given = snapshot(&json!({}));
        given.pod_cidrs = vec!["fd00::/64".parse().unwrap()];
        let rule = "ip6 saddr fd00::/64 exthdr frag exists drop".to_owned();
        for hook in ["input", "forward"] {
            assert!(compile(&given).inet.chain(hook).contains(&rule), "{hook}");
        }
    }

    #[test]
    fn the_subnet_of_five_thousand_nodes_fits_the_budget() {
        let ports = Value::from_iter((1..=20).map(|it| json!({"port": 2 * it})));
        let mut given =
            snapshot(&json!({"from": [{"ipBlock": {"cidr": "172.16.0.0/16"}}], "ports": ports}));
        let tunnel =
            |[high, low]: [u8; 2]| ([172, 16, high, low].into(), [10, high + 1, low, 0].into());
        given.tunnels = (0..5_000_u16).map(|it| tunnel(it.to_be_bytes())).collect();
        assert!(compile(&given).over_budget.is_empty());
    }

    #[test]
    fn a_namespace_over_its_budget_is_allowed_nothing_and_others_keep_their_rules() {
        let ports = |count: u16| Value::from_iter((1..=count).map(|it| json!({"port": 2 * it})));
        let ranges = Value::from_iter((1..=12).map(|it| json!({"port": it, "endPort": 100})));
        let selector =
            json!({"matchExpressions": vec![json!({"key": "a", "operator": "Exists"}); 1000]});
        let own = json!([{"podSelector": {}}]);
        let block = json!([{"ipBlock": {"cidr": "192.0.2.0/24"}}]);
        // Each case exceeds the budget in a different way: by hash set elements, by interval set elements, by the work
        // for overlapping ranges, and by the work for a selector.
        for (steps, elements, rule) in [
            (1000, 10, json!({"from": own, "ports": ports(11)})),
            (1000, 10, json!({"from": block, "ports": ports(1)})),
            (1000, 1000, json!({"from": block, "ports": ranges})),
            (1000, 10, json!({"from": [{"podSelector": selector}]})),
        ] {
            let given = snapshot(&rule);
            assert!(compile(&given).over_budget.is_empty(), "{rule}");
            let mut tables = compile_within(&given, &Budget { steps, elements });
            assert_eq!(
                Vec::from_iter(std::mem::take(&mut tables.over_budget)),
                ["large"],
                "{rule}"
            );
            let nobody = json!({"from": [{"podSelector": {"matchLabels": {"a": "b"}}}]});
            assert_eq!(tables, compile(&snapshot(&nobody)), "{rule}");
        }
    }
}
