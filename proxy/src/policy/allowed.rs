//! All that the policies of one pod allow in one direction, as the contents of nftables sets.
//!
//! Pods go into hash sets where possible: they change often, and the kernel copies an interval set at each change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::networking::v1::NetworkPolicyPort;

use super::pod::PodInfo;
use super::ranges::{self, Addresses};
use super::rule::{self, Direction, Ports, Rule};
use super::snapshot::{Index, Member};

#[derive(Default)]
pub(super) struct Allowed {
    /// Peers on every protocol and port.
    pub(super) pods: BTreeSet<IpAddr>,
    /// Peers on a single port.
    pub(super) pod_ports: BTreeSet<(IpAddr, Ports)>,
    /// Ranges on every protocol and port; they may overlap.
    pub(super) blocks: Vec<Addresses>,
    /// Ranges on some ports; both may overlap.
    pub(super) block_ports: BTreeMap<Ports, Vec<Addresses>>,
}

impl Allowed {
    /// Adds what a rule allows `pod`, which its policy selects.
    pub(super) fn add<'a>(
        &mut self,
        rule: Rule<'a>,
        pod: &PodInfo,
        direction: Direction,
        index: &Index<'a>,
    ) {
        // For egress each peer is the server.
        let server = (direction == Direction::Ingress).then_some(pod);
        if rule.peers.is_empty() {
            self.add_blocks(&[ranges::everything(index.family)], rule.ports, server);
            for port in rule.ports {
                if server.is_none() && rule::resolve(port, None).is_none() {
                    self.add_pods(&index.members, std::slice::from_ref(port), None);
                }
            }
        }
        for peer in rule.peers {
            match &peer.ip_block {
                Some(block) => {
                    let mut blocks = rule::block_addresses(block, index.family);
                    if direction == Direction::Ingress {
                        blocks.extend(index.tunnels_of(&blocks));
                    }
                    self.add_blocks(&blocks, rule.ports, server);
                }
                None => self.add_pods(&index.select(peer, pod.namespace()), rule.ports, server),
            }
        }
    }

    fn add_blocks(
        &mut self,
        blocks: &[Addresses],
        ports: &[NetworkPolicyPort],
        server: Option<&PodInfo>,
    ) {
        if ports.is_empty() {
            self.blocks.extend(blocks);
        }
        for ports in ports.iter().filter_map(|port| rule::resolve(port, server)) {
            self.block_ports.entry(ports).or_default().extend(blocks);
        }
    }

    fn add_pods(
        &mut self,
        peers: &[Member<'_>],
        ports: &[NetworkPolicyPort],
        server: Option<&PodInfo>,
    ) {
        for &(ip, peer) in peers {
            if ports.is_empty() {
                self.pods.insert(ip);
            }
            for ports in ports
                .iter()
                .filter_map(|port| rule::resolve(port, server.or(Some(peer))))
            {
                if ports.first == ports.last {
                    self.pod_ports.insert((ip, ports));
                } else {
                    let number = ranges::number(ip);
                    self.block_ports
                        .entry(ports)
                        .or_default()
                        .push((number, number));
                }
            }
        }
    }
}
