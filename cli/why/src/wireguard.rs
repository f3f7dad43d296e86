//! Explains why encrypted pod traffic does not pass between two nodes, or is not encrypted yet.
//!
//! A node's report about another node is only that node's word, so the evidence always says who reports it.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::rules::wireguard::{self, Problem, State};
use corten_api::rules::{MetaExt, node};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::finding::{Cause, FINDINGS_MAX, Finding, KUBECTL, ObjectRef, under};
use crate::reason::Reason;
use crate::snapshot::Snapshot;
use crate::text::{is_name, quote};

/// The cause if `node` reports that it cannot set up WireGuard.
pub(crate) fn failure(node: &Node) -> Option<Cause> {
    let (_, message) = wireguard::state(node).filter(|(state, _)| *state == State::Failed)?;
    let name = node.metadata.name();
    let summary = format!("{name} cannot set up WireGuard");
    let cause = Cause::new(Reason::WireGuardFailed, &ObjectRef::of(node), summary);
    let cause = cause.evidence(message);
    let taken = crate::text::between(message, "has the UDP port ", ":");
    if let Some(port) = taken.and_then(|port| port.parse::<u16>().ok()) {
        return Some(cause.inspect(
            "See which program that is. The node goes on by itself once the port is free.",
            format!("ssh {} ss -ulpn sport = :{port}", quote(name)),
        ));
    }
    Some(cause.inspect(
        "Remove the cause on the host. The node then goes on by itself.",
        format!("ssh {} corten check", quote(name)),
    ))
}

/// The findings from what `node` itself reports about encryption.
pub(crate) fn findings(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let object = ObjectRef::of(node);
    // The report of a node that is not Ready may be old, and its failure is already the cause of that.
    if !node::is_ready(node) {
        return Vec::new();
    }
    let mut found = under(&object, "does not encrypt pod traffic", failure(node));
    if let Some((State::Starting | State::Connecting, message)) = wireguard::state(node) {
        let cause = Cause::new(
            Reason::EncryptionNotEnforced,
            &object,
            "encryption is being turned on",
        );
        let cause = cause.evidence(message).describe(&object).expected();
        found.extend(under(&object, "accepts unencrypted pod traffic", [cause]));
    }
    for problem in problems(node) {
        let symptom = format!("has no encrypted pod traffic with {}", problem.node);
        found.extend(under(&object, symptom, [cause(snapshot, node, &problem)]));
    }
    found
}

/// The findings from what other nodes report about `node`.
pub(crate) fn reported_by_others(snapshot: &Snapshot, node: &Node) -> Vec<Finding> {
    let others = snapshot.list::<Node>("").unwrap_or_default();
    let causes = others
        .iter()
        .filter_map(|other| reported(snapshot, other, node.metadata.name()));
    under(
        &ObjectRef::of(node),
        "has no encrypted pod traffic with other nodes",
        causes.take(FINDINGS_MAX),
    )
}

/// The causes that keep the pods of the node `client` from the nodes of `pods`.
pub(crate) fn between(snapshot: &Snapshot, client: &str, pods: &[Arc<Pod>]) -> Vec<Cause> {
    let Some(client) = snapshot.get::<Node>("", client) else {
        return Vec::new();
    };
    let name = client.metadata.name();
    let nodes = pods
        .iter()
        .filter_map(|pod| pod.spec.as_ref()?.node_name.as_deref());
    let others: BTreeSet<&str> = nodes.filter(|node| *node != name).collect();
    let cause = |other: &str| {
        reported(snapshot, &client, other).or_else(|| {
            let other = snapshot.get::<Node>("", other)?;
            reported(snapshot, &other, name)
        })
    };
    let others = others.into_iter().take(FINDINGS_MAX);
    others.filter_map(cause).collect()
}

/// The cause if `reporter` is Ready and reports a problem with the node `other`.
fn reported(snapshot: &Snapshot, reporter: &Node, other: &str) -> Option<Cause> {
    let problem = problems(reporter).find(|problem| problem.node == other)?;
    node::is_ready(reporter).then(|| cause(snapshot, reporter, &problem))
}

/// The problems that `node` reports. Those with a text that is no node's name are left out, because a suggested command
/// could read it as a flag.
fn problems(node: &Node) -> impl Iterator<Item = Problem> {
    let all = wireguard::problems(node).into_iter();
    all.filter(|problem| is_name(&problem.node))
}

fn cause(snapshot: &Snapshot, reporter: &Node, problem: &Problem) -> Cause {
    let other = ObjectRef::named::<Node>("", &problem.node);
    let cause = match problem.cause {
        wireguard::Cause::NoKey => {
            let failed = snapshot.get::<Node>("", &problem.node);
            failed.and_then(|node| failure(&node)).unwrap_or_else(|| {
                Cause::new(Reason::WireGuardKeyMissing, &other, problem.to_string()).inspect(
                    "The host lacks the cluster's configuration, or its node agent does not run the pod network. Run this on a server.",
                    "corten config status".to_owned(),
                )
            })
        }
        wireguard::Cause::ForeignKey => {
            Cause::new(Reason::WireGuardKeyForeign, &other, problem.to_string()).inspect(
                "No node agent does that. Find out who has written the annotation.",
                other.kubectl("get", "-o yaml --show-managed-fields"),
            )
        }
        wireguard::Cause::PodCidrRefused => {
            Cause::new(Reason::PodCIDRRefused, &other, problem.to_string()).inspect(
                "Compare the pod CIDRs. A node whose Node you delete registers again, and gets a free one.",
                format!("{KUBECTL} get nodes -o custom-columns=NAME:.metadata.name,PODS:.spec.podCIDRs"),
            )
        }
        wireguard::Cause::NoHandshake => unreachable(snapshot, reporter, &problem.node),
    };
    cause.evidence(format!("{} reports this.", reporter.metadata.name()))
}

/// The cause for two nodes without a handshake. It is the same whichever of the two reports it.
fn unreachable(snapshot: &Snapshot, reporter: &Node, other: &str) -> Cause {
    let mut pair = [reporter.metadata.name(), other];
    pair.sort_unstable();
    let [first, second] = pair;
    let listens = |name: &str| {
        let node = snapshot.get::<Node>("", name)?;
        let port = wireguard::announcement(&node)?.port;
        let addresses = node.status.as_ref()?.addresses.iter().flatten();
        let ips = addresses.filter(|address| address.type_.ends_with("IP"));
        let shown = ips.map(|address| format!("{} {}", address.type_, address.address));
        Some(format!(
            "{name} listens on UDP port {port}, and has {}.",
            crate::text::list(shown)
        ))
    };
    Cause::new(
        Reason::WireGuardUnreachable,
        &ObjectRef::named::<Node>("", first),
        format!("{first} and {second} cannot reach each other's WireGuard port"),
    )
    .lines(pair.into_iter().filter_map(listens))
    .inspect(
        "Open that port in the firewalls of both nodes. If both nodes are behind NAT, forward it to one of them, and give that node its \
         public address as ExternalIP.",
        format!("ssh {} nft list ruleset | grep -E 'table|chain|drop|reject|udp'", quote(first)),
    )
}
