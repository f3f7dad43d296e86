//! The verdict of policies on one connection. Pure. A connection needs the consent of both its ends.

use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::ip::Family;
use corten_api::rules::selector::LabelMap;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};

use super::pod::PodInfo;
use super::ranges::number;
use super::rule::{self, Direction, Rule};

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Party<'a> {
    pub ip: IpAddr,
    /// `None` for an address that is no pod's.
    pub pod: Option<&'a PodInfo>,
    /// The labels of the pod's namespace.
    pub namespace_labels: Option<&'a LabelMap>,
}

/// A connection, after the translation of Service addresses.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    pub from: Party<'a>,
    pub to: Party<'a>,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: &'a str,
    pub port: u16,
}

/// What the policies of one end say.
#[derive(Clone, Debug)]
pub enum Verdict<'a> {
    /// No policy restricts this direction, or the pod connects to itself.
    Unrestricted,
    /// Allowed by the rule with this index.
    Allowed(&'a NetworkPolicy, usize),
    /// These policies isolate the pod, and none of their rules matches.
    Refused(Vec<&'a NetworkPolicy>),
}

impl Verdict<'_> {
    pub fn allows(&self) -> bool {
        !matches!(self, Self::Refused(_))
    }
}

/// The verdict of the client's (egress) or the server's (ingress) policies, which must be among `policies`.
pub fn evaluate<'a>(
    policies: &'a [Arc<NetworkPolicy>],
    connection: &Connection<'_>,
    direction: Direction,
) -> Verdict<'a> {
    // The ingress is on no node: it is a peer, but no policy selects it.
    let pod = connection
        .ends(direction)
        .0
        .pod
        .filter(|pod| !pod.node.is_empty());
    let Some(pod) = pod.filter(|_| connection.from.ip != connection.to.ip) else {
        return Verdict::Unrestricted;
    };
    let mut isolating = Vec::new();
    for policy in policies
        .iter()
        .filter(|policy| rule::isolates(policy, pod, direction))
    {
        let mut rules = rule::rules(policy, direction).into_iter();
        if let Some(index) = rules.position(|rule| connection.matches(rule, direction)) {
            return Verdict::Allowed(policy, index);
        }
        isolating.push(&**policy);
    }
    if isolating.is_empty() {
        Verdict::Unrestricted
    } else {
        Verdict::Refused(isolating)
    }
}

impl<'a> Connection<'a> {
    /// The end whose policies apply, and its peer.
    pub(super) fn ends(&self, direction: Direction) -> (Party<'a>, Party<'a>) {
        match direction {
            Direction::Egress => (self.from, self.to),
            Direction::Ingress => (self.to, self.from),
        }
    }

    pub(super) fn matches(&self, rule: Rule<'_>, direction: Direction) -> bool {
        let (subject, other) = self.ends(direction);
        let namespace = subject.pod.map(PodInfo::namespace).unwrap_or_default();
        let port_matches = |server: Option<&PodInfo>| {
            let mut resolved = rule
                .ports
                .iter()
                .filter_map(|port| rule::resolve(port, server));
            rule.ports.is_empty()
                || resolved.any(|ports| {
                    ports.protocol == self.protocol
                        && (ports.first..=ports.last).contains(&self.port)
                })
        };
        if !port_matches(self.to.pod) {
            return false;
        }
        // A destination that is given by address has no named ports.
        let blocks_apply = direction == Direction::Ingress || port_matches(None);
        rule.peers.is_empty()
            || rule
                .peers
                .iter()
                .any(|peer| (blocks_apply || peer.ip_block.is_none()) && other.is(peer, namespace))
    }
}

impl Party<'_> {
    fn is(&self, peer: &NetworkPolicyPeer, namespace: &str) -> bool {
        match &peer.ip_block {
            Some(block) => rule::block_addresses(block, Family::of(self.ip))
                .into_iter()
                .any(|(first, last)| (first..=last).contains(&number(self.ip))),
            None => self
                .pod
                .is_some_and(|pod| rule::selects_peer(peer, namespace, pod, self.namespace_labels)),
        }
    }
}
