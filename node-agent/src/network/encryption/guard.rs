//! The guard keeps pod traffic from leaving or entering the host unencrypted, whatever happens to the WireGuard device.
//!
//! It has two independent parts, and both stay in the kernel without the agent. An nftables table drops such packets,
//! even if a wrong route exists. Routing keeps them off the default route, even if the nftables ruleset is flushed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;

use corten_api::rules::ip::Family;
use corten_base::command::{TIMEOUT, output_within};
use corten_net::nftables;
use corten_net::route::{self, Special};
use corten_net::rule::{self, Rule};
use ipnet::IpNet;

use super::{DEVICE, EncryptionConfig, Error};

const TABLE: &str = "corten-wireguard";
/// The priority of the routing rules, the number of the routing table and the metric of the routes that are added for
/// encryption. It marks them for their removal.
pub(super) const ROUTING_ID: u32 = 8471;
/// The bit of the firewall mark that routes a pod's reply into the device although it is not addressed to a pod.
const REPLY_MARK: u32 = 0x80;

/// Writes the nftables table and the routing rules of the guard.
pub(super) struct Guard {
    bridge: String,
    pods: Vec<IpNet>,
    services: Vec<IpNet>,
    /// The UDP port of the device.
    port: u16,
    /// The script that was last applied, and the generation of the nftables ruleset after that.
    written: Option<(String, u32)>,
}

/// Makes the cluster's pod CIDRs `pods` unreachable, except for the narrower routes to single nodes' pods. Whatever sends
/// to pods before the node agent has started, as after a boot, calls this first.
pub fn block_default_route(pods: &[IpNet]) -> corten_net::Result<()> {
    pods.iter()
        .try_for_each(|pods| route::add_special(Special::Unreachable(*pods), ROUTING_ID))
}

/// Whether the nftables table drops unencrypted pod traffic at this moment.
pub(super) fn is_enforcing() -> bool {
    nftables::has_rules("inet", TABLE, "leaving").unwrap_or(false)
}

/// Removes both parts of the guard.
pub(super) fn remove() -> Result<(), Error> {
    rule::delete_all(ROUTING_ID);
    route::delete_special(ROUTING_ID)?;
    nft(TABLE, "")
}

/// Replaces the nftables table `name` with one that has this `content`, in one transaction. An empty `content` only
/// deletes the table.
pub(super) fn nft(name: &'static str, content: &str) -> Result<(), Error> {
    let mut script = format!("add table inet {name}\ndelete table inet {name}\n");
    if !content.is_empty() {
        script.push_str(&format!("table inet {name} {{\n{content}}}\n"));
    }
    let output = output_within(Command::new("nft").args(["-f", "-"]), &script, TIMEOUT);
    let output = output.map_err(|error| Error::Nft(name, error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let first_line = message.lines().next().unwrap_or_default();
    Err(Error::Nft(name, first_line.to_owned()))
}

/// The text of a base chain of the type `filter` with these rules.
pub(super) fn chain(name: &str, hook: &str, priority: i32, rules: &[String]) -> String {
    let head = format!("type filter hook {hook} priority {priority}; policy accept;");
    format!(
        "  chain {name} {{\n    {head}\n    {}\n  }}\n",
        rules.join("\n    ")
    )
}

impl Guard {
    pub(super) fn new(bridge: String, config: &EncryptionConfig) -> Self {
        let networks = |cidrs: &[IpNet]| cidrs.iter().map(IpNet::trunc).collect();
        Self {
            bridge,
            pods: networks(&config.pods),
            services: networks(&config.services),
            port: config.port,
            written: None,
        }
    }

    /// Makes the host drop all unencrypted pod traffic. A failure of one part of the guard does not keep out the other.
    pub(super) fn enforce(&mut self) -> Result<(), Error> {
        let routing = self.enforce_by_routing();
        let content = self.reply_chain(None) + &self.device_chains() + &self.dropping_chains();
        self.write(content).and(routing.map_err(Error::from))
    }

    /// Lets unencrypted pod traffic pass by the routes to other nodes. Replies to `tunneled_hosts` are encrypted.
    pub(super) fn permit(&mut self, tunneled_hosts: &BTreeSet<IpAddr>) -> Result<(), Error> {
        self.write(self.reply_chain(Some(tunneled_hosts)) + &self.device_chains())
    }

    /// Routes the replies that the nftables table has marked into the device, which must be up.
    pub(super) fn route_replies(&self) -> corten_net::Result<()> {
        for pods in &self.pods {
            let everything = IpNet::new_assert(pods.addr(), 0).trunc();
            route::add_special(Special::InTable(ROUTING_ID, everything, DEVICE), ROUTING_ID)?;
            let lookup = Rule::Lookup {
                mark: REPLY_MARK,
                table: ROUTING_ID,
            };
            rule::add(ROUTING_ID, *pods, lookup)?;
        }
        Ok(())
    }

    fn enforce_by_routing(&self) -> corten_net::Result<()> {
        block_default_route(&self.pods)?;
        // A packet is still addressed to a Service when it is routed only if the proxy's rules have not translated it.
        for services in &self.services {
            let family = Family::of(*services);
            for pods in self.pods.iter().filter(|pods| Family::of(**pods) == family) {
                rule::add(ROUTING_ID, *pods, Rule::Discard(*services))?;
            }
        }
        Ok(())
    }

    /// Writes the table, unless it was written with this content and is still there.
    fn write(&mut self, content: String) -> Result<(), Error> {
        let generation = nftables::generation()?;
        if let Some((written, at)) = &mut self.written
            && *written == content
            && (*at == generation || is_complete(&content)?)
        {
            *at = generation;
            return Ok(());
        }
        nft(TABLE, &content)?;
        // The older generation is kept, so that the next round notices a flush that came right after this write.
        self.written = Some((content, generation));
        Ok(())
    }

    /// The chain that marks a pod's replies on connections that came straight to the pod from outside the pod network.
    /// A host that had a direct route made such connections. `hosts` limits the marking to those destinations.
    fn reply_chain(&self, hosts: Option<&BTreeSet<IpAddr>>) -> String {
        let mut rules = vec![
            format!("iifname != \"{}\" accept", self.bridge),
            "ct status dnat accept".to_owned(),
        ];
        for pods in &self.pods {
            let family = Family::of(*pods);
            let destination = match hosts {
                None => format!("!= {pods}"),
                Some(hosts) => {
                    let of_family = hosts.iter().filter(|ip| Family::of(**ip) == family);
                    let listed: Vec<String> = of_family.map(ToString::to_string).collect();
                    if listed.is_empty() {
                        continue;
                    }
                    format!("{{ {} }}", listed.join(", "))
                }
            };
            rules.push(format!(
                "{} daddr {destination} ct direction reply meta mark set meta mark or {REPLY_MARK:#x}",
                family.nft()
            ));
        }
        chain("replies", "prerouting", -150, &rules)
    }

    /// The chains that the device needs for as long as it exists.
    fn device_chains(&self) -> String {
        self.loop_chain() + &self.transit_chain()
    }

    /// The chain that lets peers reach only this node's pods and Services. WireGuard checks only the source of a packet, so
    /// the node would otherwise forward a peer's packets into its own network, even from outside a NAT.
    fn transit_chain(&self) -> String {
        let rules = [
            format!("iifname != \"{DEVICE}\" accept"),
            format!("oifname \"{}\" accept", self.bridge),
            "ct direction reply accept".to_owned(),
            "ct state related accept".to_owned(),
            "ct status dnat accept".to_owned(),
            "drop".to_owned(),
        ];
        chain("transit", "forward", 0, &rules)
    }

    /// The chain that keeps the device's own packets out of the device, where they would be wrapped again and again. A peer
    /// chooses its endpoint, and may choose the address of a pod or a Service. The chain runs before SNAT changes the port.
    fn loop_chain(&self) -> String {
        let port = self.port;
        let rule = format!("udp sport {port} oifname \"{DEVICE}\" fib saddr type local drop");
        chain("loops", "postrouting", 0, &[rule])
    }

    fn dropping_chains(&self) -> String {
        let inside = format!("{{ \"{}\", \"{DEVICE}\", \"lo\" }}", self.bridge);
        let from_inside = format!("iifname {inside} accept");
        let mut sources = vec![from_inside.clone()];
        // Replies come straight to a pod's address if the proxy does not masquerade what pods send to the outside.
        let mut destinations = vec![from_inside, "ct direction reply accept".to_owned()];
        let mut leaving = vec![format!("oifname {inside} accept")];
        for pods in &self.pods {
            let ip = Family::of(*pods).nft();
            sources.push(format!("{ip} saddr {pods} drop"));
            destinations.push(format!("{ip} daddr {pods} drop"));
            leaving.push(format!("{ip} daddr {pods} drop"));
            leaving.push(format!(
                "{ip} saddr {pods} meta mark and {REPLY_MARK:#x} != 0 drop"
            ));
            // NAT skips a packet that conntrack finds invalid, so it would leave as the pod has sent it.
            leaving.push(format!("{ip} saddr {pods} ct state invalid drop"));
        }
        for services in &self.services {
            let rule = format!("{} daddr {services} drop", Family::of(*services).nft());
            destinations.push(rule.clone());
            leaving.push(rule);
        }
        // Sources are checked before conntrack (-200) sees a packet, destinations before DNAT (-102) changes them, and
        // leaving packets after SNAT (100).
        [
            chain("sources", "prerouting", -300, &sources),
            chain("destinations", "prerouting", -140, &destinations),
            chain("leaving", "postrouting", 200, &leaving),
        ]
        .concat()
    }
}

/// Whether each chain of `content` has rules in the kernel.
fn is_complete(content: &str) -> corten_net::Result<bool> {
    let heads = content
        .lines()
        .filter_map(|line| line.trim().strip_prefix("chain "));
    for name in heads.filter_map(|head| head.split(' ').next()) {
        if !nftables::has_rules("inet", TABLE, name)? {
            return Ok(false);
        }
    }
    Ok(true)
}
