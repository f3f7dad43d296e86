//! Renders the Service rules as nft scripts: one that replaces the whole table, and one that turns an applied rule set
//! into another. Each script is one atomic transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use corten_api::rules::ingress::GATEWAY_PORT;
use corten_api::rules::ip::Family;

use super::{IGNORE, MASQUERADE_MARK, NodePortKey, Ruleset, Scope, ServiceKey};
use crate::host::VXLAN_PORT;

/// The port on which load balancers check the health of a node, as with kube-proxy.
const NODE_HEALTH_PORT: u16 = 10256;

/// The name of an nftables table for Services. Each IP family has its own table, so that a failure in one does not
/// affect the other.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a> {
    /// The IP family of the table.
    pub family: Family,
    /// The name of the table.
    pub name: &'a str,
}

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.family.nft(), self.name)
    }
}

/// The nft script that rebuilds the whole Service table. Connections that are already translated keep working, because
/// the kernel's connection tracking holds their translation.
pub fn full(table: Table<'_>, rules: &Ruleset, scope: &Scope) -> String {
    let mut script = format!("add table {table}\ndelete table {table}\n");
    script.push_str(&skeleton(table, scope));
    script.push_str(&before_host_ports(table));
    script.push_str(&diff(table, &Ruleset::default(), rules));
    script
}

/// The nft script for the fixed maps, hooks and base chains of the Service table. A packet still addressed to the
/// Service CIDR after DNAT is refused if only its port is unknown. It is dropped if the Service is unknown, since that
/// Service may be about to appear.
fn skeleton(table: Table<'_>, scope: &Scope) -> String {
    let mark = format!("{MASQUERADE_MARK:#x}");
    let ip = table.family.nft();
    let address = table.family.nft_type();
    let loopback = table.family.loopback();
    let services = scope.service_cidr;
    let hooks = hooks(ip, scope);
    format!(
        "table {table} {{
  map services {{ type {address} . inet_proto . inet_service : verdict; }}
  map nodeports {{ type inet_proto . inet_service : verdict; }}
  map closed {{ type {address} . inet_proto . inet_service : verdict; }}
  map closed-nodeports {{ type inet_proto . inet_service : verdict; }}
  set addresses {{ type {address}; }}
  set announced {{ type {address}; }}
  set health-ports {{ type inet_service; }}
  chain mark-masquerade {{
    meta mark set meta mark or {mark}
  }}
  chain refuse {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain {IGNORE} {{
    drop
  }}
  chain dispatch {{
    {ip} daddr . meta l4proto . th dport vmap @services
    fib daddr type local {ip} daddr != {loopback} {ip} daddr != @announced meta l4proto . th dport vmap @nodeports
  }}
  chain closed-ports {{
    {ip} daddr . meta l4proto . th dport vmap @closed
    fib daddr type local meta l4proto . th dport vmap @closed-nodeports
  }}
  chain unused {{
    fib daddr type local return
    {ip} daddr @addresses goto refuse
    {ip} daddr {services} drop
  }}
{hooks}}}
"
    )
}

/// The nft text of the Service table's base chains and its source NAT chain. A masqueraded UDP flow gets a source port
/// above the VXLAN port, because NetworkPolicy rules drop replies to the VXLAN port. A privileged source port stays
/// privileged, which NFS needs.
fn hooks(ip: &str, scope: &Scope) -> String {
    let port_min = VXLAN_PORT + 1;
    let mark = format!("{MASQUERADE_MARK:#x}");
    let pods = scope.pod_cidr;
    let leaving = if scope.masquerades_pods {
        format!(
            "{ip} saddr {pods} {ip} daddr != {pods} fib daddr type != local oifname != \"lo\" goto source-nat"
        )
    } else {
        String::new()
    };
    format!(
        "  chain source-nat {{
    udp sport >= 1024 masquerade to :{port_min}-65535 fully-random
    masquerade fully-random
  }}
  chain nat-prerouting {{
    type nat hook prerouting priority -100; policy accept;
    jump dispatch
  }}
  chain nat-output {{
    type nat hook output priority -100; policy accept;
    jump dispatch
  }}
  chain nat-postrouting {{
    type nat hook postrouting priority 100; policy accept;
    meta mark and {mark} == {mark} meta mark set meta mark xor {mark} goto source-nat
    {leaving}
  }}
  chain filter-forward {{
    type filter hook forward priority -5; policy accept;
    ct state new jump closed-ports
    ct state new jump unused
  }}
  chain filter-input {{
    type filter hook input priority -5; policy accept;
    ct state new tcp dport {GATEWAY_PORT} accept
    ct state new {ip} daddr @announced tcp dport {NODE_HEALTH_PORT} accept
    ct state new {ip} daddr @announced tcp dport @health-ports accept
    ct state new {ip} daddr @announced meta l4proto {{ tcp, udp, sctp }} goto refuse
    ct state new jump closed-ports
  }}
  chain filter-output {{
    type filter hook output priority -5; policy accept;
    ct state new jump closed-ports
    ct state new jump unused
  }}
"
    )
}

/// The nft script for the chains that keep pods' host ports from capturing load balancer addresses.
///
/// The node agent's host port rules, at priority -101, match every local address, and a load balancer address from a
/// pool is local on the node that holds it. The chains in this script therefore run before those rules. If no Service
/// uses a packet's port, they DNAT the packet to its own destination address. That changes nothing, but keeps the host
/// port rules from translating the packet.
fn before_host_ports(table: Table<'_>) -> String {
    let ip = table.family.nft();
    format!(
        "table {table} {{
  chain announced-ports {{
    jump dispatch
    meta l4proto {{ tcp, udp, sctp }} dnat to {ip} daddr
  }}
  chain announced-prerouting {{
    type nat hook prerouting priority -102; policy accept;
    {ip} daddr @announced jump announced-ports
  }}
  chain announced-output {{
    type nat hook output priority -102; policy accept;
    {ip} daddr @announced jump announced-ports
  }}
}}
"
    )
}

/// The nft script that changes the Service rules in `table` from `old` to `new`. Empty if the two rule sets are equal.
#[expect(
    clippy::too_many_lines,
    reason = "the order of the steps is the point, and reads top to bottom"
)]
pub fn diff(table: Table<'_>, old: &Ruleset, new: &Ruleset) -> String {
    let mut script = String::new();
    // A set or chain is declared before, and removed after, the rules and elements that refer to it.
    for set in new
        .affinity
        .keys()
        .filter(|set| !old.affinity.contains_key(*set))
    {
        let kind = format!("type {}; flags dynamic,timeout;", table.family.nft_type());
        line(&mut script, &format!("add set {table} {set} {{ {kind} }}"));
    }
    // A set whose timeout changed is flushed, because existing entries would keep the old timeout. The module
    // `affinity` restores them with the new timeout.
    for (set, seconds) in &new.affinity {
        if old.affinity.get(set).is_some_and(|old| old != seconds) {
            line(&mut script, &format!("flush set {table} {set}"));
        }
    }
    for chain in new
        .chains
        .keys()
        .filter(|chain| !old.chains.contains_key(*chain))
    {
        line(&mut script, &format!("add chain {table} {chain}"));
    }
    for (chain, rules) in &new.chains {
        if old.chains.get(chain) == Some(rules) {
            continue;
        }
        line(&mut script, &format!("flush chain {table} {chain}"));
        for rule in rules {
            line(&mut script, &format!("add rule {table} {chain} {rule}"));
        }
    }
    map(
        &mut script,
        table,
        "services",
        &old.services,
        &new.services,
        service_key,
    );
    map(
        &mut script,
        table,
        "nodeports",
        &old.nodeports,
        &new.nodeports,
        nodeport_key,
    );
    map(
        &mut script,
        table,
        "closed",
        &refused(&old.closed),
        &refused(&new.closed),
        service_key,
    );
    map(
        &mut script,
        table,
        "closed-nodeports",
        &refused(&old.closed_nodeports),
        &refused(&new.closed_nodeports),
        nodeport_key,
    );
    set(
        &mut script,
        table,
        "addresses",
        &old.addresses,
        &new.addresses,
    );
    set(
        &mut script,
        table,
        "announced",
        &old.announced,
        &new.announced,
    );
    set(
        &mut script,
        table,
        "health-ports",
        &old.health_ports,
        &new.health_ports,
    );
    let gone: Vec<&String> = old
        .chains
        .keys()
        .filter(|chain| !new.chains.contains_key(*chain))
        .collect();
    for chain in &gone {
        line(&mut script, &format!("flush chain {table} {chain}"));
    }
    for chain in gone {
        line(&mut script, &format!("delete chain {table} {chain}"));
    }
    for set in old
        .affinity
        .keys()
        .filter(|set| !new.affinity.contains_key(*set))
    {
        line(&mut script, &format!("delete set {table} {set}"));
    }
    script
}

fn set<T: Ord + ToString>(
    script: &mut String,
    table: Table<'_>,
    name: &str,
    old: &BTreeSet<T>,
    new: &BTreeSet<T>,
) {
    for (verb, these, others) in [("delete", old, new), ("add", new, old)] {
        let changed: Vec<String> = these.difference(others).map(ToString::to_string).collect();
        if !changed.is_empty() {
            let list = changed.join(", ");
            line(
                script,
                &format!("{verb} element {table} {name} {{ {list} }}"),
            );
        }
    }
}

fn refused<K: Ord + Clone>(keys: &BTreeSet<K>) -> BTreeMap<K, String> {
    keys.iter()
        .map(|key| (key.clone(), "refuse".to_owned()))
        .collect()
}

fn map<K: Ord>(
    script: &mut String,
    table: Table<'_>,
    name: &str,
    old: &BTreeMap<K, String>,
    new: &BTreeMap<K, String>,
    text: fn(&K) -> String,
) {
    let changed =
        |other: &BTreeMap<K, String>, key: &K, chain: &String| other.get(key) != Some(chain);
    let delete: Vec<String> = old
        .iter()
        .filter(|(k, c)| changed(new, k, c))
        .map(|(k, _)| text(k))
        .collect();
    let add: Vec<String> = new
        .iter()
        .filter(|(k, c)| changed(old, k, c))
        .map(|(k, chain)| format!("{} : goto {chain}", text(k)))
        .collect();
    if !delete.is_empty() {
        line(
            script,
            &format!("delete element {table} {name} {{ {} }}", delete.join(", ")),
        );
    }
    if !add.is_empty() {
        line(
            script,
            &format!("add element {table} {name} {{ {} }}", add.join(", ")),
        );
    }
}

fn service_key(key: &ServiceKey) -> String {
    format!("{} . {} . {}", key.0, key.1, key.2)
}

fn nodeport_key(key: &NodePortKey) -> String {
    format!("{} . {}", key.0, key.1)
}

fn line(script: &mut String, text: &str) {
    // Writing to a String cannot fail.
    let _ = writeln!(script, "{text}");
}
