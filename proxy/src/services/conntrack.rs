//! Deletes stale UDP conntrack entries.
//!
//! An entry pins a flow to its first endpoint for as long as the client keeps sending. Once it is deleted, the next
//! packet is balanced by the current rules. Selection is pure; the `conntrack` tool lists and deletes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use corten_api::rules::ip::Family;
use corten_base::command::{CommandError, run};

use super::model::{Model, PortName, Protocol, ServicePort};
use super::ruleset::Scope;

/// A UDP conntrack entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    /// Original destination: a Service port, or any other address.
    pub service: SocketAddr,
    /// Reply source; equals the original destination without DNAT.
    pub endpoint: SocketAddr,
}

impl Flow {
    /// `udp 17 29 src=.. dst=.. sport=.. dport=.. [UNREPLIED] src=.. dst=.. sport=.. dport=.. mark=0 use=1`
    fn parse(line: &str) -> Option<Self> {
        let pairs = line
            .split_whitespace()
            .filter_map(|word| word.split_once('='));
        let mut values = pairs
            .filter(|(key, _)| matches!(*key, "src" | "dst" | "sport" | "dport"))
            .map(|(_, value)| value);
        let (_client, service) = (values.next()?, values.next()?.parse().ok()?);
        let (_client, port) = (values.next()?, values.next()?.parse().ok()?);
        let (endpoint, _) = (values.next()?.parse().ok()?, values.next()?);
        Some(Self {
            service: SocketAddr::new(service, port),
            endpoint: SocketAddr::new(endpoint, values.next()?.parse().ok()?),
        })
    }

    fn is_translated(&self) -> bool {
        self.service != self.endpoint
    }
}

/// Node state needed to attribute a flow to a Service.
pub struct Context<'a> {
    /// The ranges of the cluster.
    pub scope: &'a Scope,
    /// This node's own addresses, where node ports are.
    pub node_addresses: BTreeSet<IpAddr>,
    /// Cluster addresses of Services that another proxy serves.
    pub others: BTreeSet<IpAddr>,
}

/// Whether a change can leave stale flows behind. Most cannot, and listing all flows takes a while on a busy node.
pub fn may_make_flows_stale(before: &Model, now: &Model) -> bool {
    let harmless = |old: &ServicePort, new: &ServicePort| {
        let addresses = |port: &ServicePort| (port.cluster_ip, port.port, port.node_port);
        addresses(old) == addresses(new)
            && old.balancer_ips == new.balancer_ips
            && old.external_ips == new.external_ips
            && old.flow_targets.is_subset(&new.flow_targets)
            && (new.endpoints.is_empty() || !old.endpoints.is_empty())
    };
    let lost = udp(before).any(|(name, old)| !now.get(name).is_some_and(|new| harmless(old, new)));
    lost || udp(now).any(|(name, _)| !before.contains_key(name))
}

/// The stale flows in `listing` (output of `conntrack -L`): to removed endpoints, started while the Service had no
/// endpoint, or to deleted Services and ports. `before` is the previous model, empty at startup.
pub fn stale(listing: &str, before: &Model, now: &Model, context: &Context<'_>) -> BTreeSet<Flow> {
    let frontends = Frontends::new(before, now, context.scope);
    let is_stale = |flow: &Flow| {
        let address = &flow.service.ip();
        if context.scope.node_local.contains(address) || context.others.contains(address) {
            return false;
        }
        let at_node = || {
            let port = frontends.node_ports.get(&flow.service.port());
            port.filter(|_| context.node_addresses.contains(address))
        };
        match frontends.addresses.get(&flow.service).or_else(at_node) {
            Some(Some(port)) => {
                let served = flow.is_translated() || !port.endpoints.is_empty();
                served && !port.flow_targets.contains(&flow.endpoint)
            }
            Some(None) => flow.is_translated(),
            // Its Service was deleted before this process started.
            None => flow.is_translated() && context.scope.service_cidr.contains(address),
        }
    };
    let flows = listing.lines().filter_map(Flow::parse);
    flows.filter(is_stale).collect()
}

/// Service ports by frontend address; `None` for those only in the previous model.
#[derive(Default)]
struct Frontends<'a> {
    addresses: BTreeMap<SocketAddr, Option<&'a ServicePort>>,
    node_ports: BTreeMap<u16, Option<&'a ServicePort>>,
}

impl<'a> Frontends<'a> {
    /// Same precedence as the rule set: an external IP never overrides another Service's address.
    fn new(before: &'a Model, now: &'a Model, scope: &Scope) -> Self {
        let mut frontends = Self::default();
        for (model, is_current) in [(now, true), (before, false)] {
            for (_, port) in udp(model) {
                let address = SocketAddr::new(port.cluster_ip, port.port);
                let owner = is_current.then_some(port);
                frontends.addresses.entry(address).or_insert(owner);
            }
            for (_, port) in udp(model) {
                let owner = is_current.then_some(port);
                for ip in port
                    .balancer_ips
                    .iter()
                    .chain(&port.external_ips)
                    .filter(|ip| scope.admits(**ip))
                {
                    let address = SocketAddr::new(*ip, port.port);
                    frontends.addresses.entry(address).or_insert(owner);
                }
                if let Some(number) = port.node_port {
                    frontends.node_ports.entry(number).or_insert(owner);
                }
            }
        }
        frontends
    }
}

pub(crate) fn udp(model: &Model) -> impl Iterator<Item = (&PortName, &ServicePort)> {
    model
        .iter()
        .filter(|(_, port)| port.protocol == Protocol::Udp)
}

/// The kernel's UDP entries of one family, as `conntrack` prints them.
pub async fn list(family: Family) -> Result<String, CommandError> {
    run(
        "conntrack",
        &["-L", "-f", family.choose("ipv4", "ipv6"), "-p", "udp"],
        "",
    )
    .await
}

/// Deletes the flows. `conntrack` exits with 1 when there was none, which is no fault: clients come and go.
pub async fn delete(stale: &BTreeSet<Flow>) {
    for flow in stale {
        let [service, endpoint] = [flow.service, flow.endpoint];
        let (service_port, endpoint_port) =
            (service.port().to_string(), endpoint.port().to_string());
        let (service_ip, endpoint_ip) = (service.ip().to_string(), endpoint.ip().to_string());
        let args = [
            "-D",
            "-p",
            "udp",
            "--orig-dst",
            &service_ip,
            "--orig-port-dst",
            &service_port,
            "--reply-src",
            &endpoint_ip,
            "--reply-port-src",
            &endpoint_port,
        ];
        match run("conntrack", &args, "").await {
            Ok(_) | Err(CommandError::Failed { .. }) => {}
            Err(error) => tracing::warn!(%error, "stale UDP flows may linger"),
        }
    }
}

#[cfg(test)]
mod tests;
