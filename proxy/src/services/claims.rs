//! The proxy's model of Service ports, indexed by the addresses and node ports that each port claims. Does no I/O.
//!
//! Invariant: Service ports that share no claim, directly or through other ports, do not affect each other's rules.
//! After a change, only the rules of the connected ports need to be computed again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_client::ObjectName;

use super::model::{Model, PortName, ServicePort};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Address(IpAddr),
    NodePort(u16),
}

#[derive(Default)]
pub(super) struct IndexedModel {
    ports: Model,
    claims: BTreeMap<Claim, BTreeSet<PortName>>,
}

/// The Service ports that an update changed, together with all ports whose rules they may affect, before and after the
/// update.
pub(super) struct Part {
    pub(super) before: Model,
    pub(super) after: Model,
}

impl IndexedModel {
    pub(super) fn ports(&self) -> &Model {
        &self.ports
    }

    /// Replaces all ports of `services` by those in `after`.
    pub(super) fn update(&mut self, services: &BTreeSet<ObjectName>, mut after: Model) -> Part {
        let mut before = Model::new();
        for ObjectName { namespace, name } in services {
            let bound = |service| PortName {
                namespace: namespace.clone(),
                service,
                port: String::new(),
            };
            before.extend(
                self.ports
                    .extract_if(bound(name.clone())..bound(format!("{name}\0")), |_, _| true),
            );
        }
        for (name, port) in &before {
            for claim in claims_of(port) {
                if self
                    .claims
                    .get_mut(&claim)
                    .is_some_and(|names| names.remove(name) && names.is_empty())
                {
                    self.claims.remove(&claim);
                }
            }
        }
        let others = self.connected(
            before
                .values()
                .chain(after.values())
                .flat_map(claims_of)
                .collect(),
        );
        for (name, port) in &after {
            for claim in claims_of(port) {
                self.claims.entry(claim).or_default().insert(name.clone());
            }
            self.ports.insert(name.clone(), port.clone());
        }
        before.extend(others.clone());
        after.extend(others);
        Part { before, after }
    }

    fn connected(&self, mut pending: Vec<Claim>) -> Model {
        let mut seen = BTreeSet::new();
        let mut found = Model::new();
        while let Some(claim) = pending.pop() {
            for name in self
                .claims
                .get(&claim)
                .filter(|_| seen.insert(claim))
                .into_iter()
                .flatten()
            {
                if !found.contains_key(name) {
                    pending.extend(claims_of(&self.ports[name]));
                    found.insert(name.clone(), self.ports[name].clone());
                }
            }
        }
        found
    }
}

fn claims_of(port: &ServicePort) -> impl Iterator<Item = Claim> {
    let addresses = [&port.cluster_ip]
        .into_iter()
        .chain(&port.balancer_ips)
        .chain(&port.external_ips);
    let on_nodes = port.is_on_nodes.then_some(port.port);
    let node_ports = [port.node_port, port.health_port, on_nodes]
        .into_iter()
        .flatten();
    addresses
        .copied()
        .map(Claim::Address)
        .chain(node_ports.map(Claim::NodePort))
}
