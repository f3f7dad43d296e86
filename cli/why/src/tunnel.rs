//! Explains what a node's agent reports about its tunnels, through which the API servers reach a node behind NAT.

use corten_api::messages::tunnel::TunnelProblem;
use corten_api::rules::MetaExt;
use corten_api::rules::keys::TUNNEL_PROBLEM;
use k8s_openapi::api::core::v1::Node;

use crate::finding::{Cause, Finding, ObjectRef, kubectl, under};
use crate::reason::Reason;
use crate::text::quote;

/// The findings from the node's annotation about its tunnels. Empty if the node reports no problem.
pub(crate) fn findings(node: &Node) -> Vec<Finding> {
    // The report of a node that is not ready may be old, and such a node has a greater problem.
    let message = node.metadata.annotation(TUNNEL_PROBLEM);
    let Some(message) = message.filter(|_| corten_api::rules::node::is_ready(node)) else {
        return Vec::new();
    };
    let object = ObjectRef::of(node);
    // The node's events tell what its agent logs, and ssh may not reach a node behind NAT.
    let events = format!(
        "{} events --for {}",
        kubectl("default"),
        quote(&object.to_string())
    );
    if TunnelProblem::is_cut(message) {
        let summary = format!("a tunnel of {} was cut", object.name);
        let cause = Cause::new(Reason::TunnelCut, &object, summary)
            .evidence(message)
            .inspect(
                "The tunnel is back. If this repeats, check the network between the node and that API server.",
                events,
            )
            .expected();
        return under(&object, "logs or execs were interrupted", [cause]);
    }
    let summary = format!("{} lacks a tunnel to an API server", object.name);
    let cause = Cause::new(Reason::TunnelMissing, &object, summary)
        .evidence(message)
        .inspect(
            "Let the node reach each API server, at its own address or through a load balancer that uses all of them.",
            events,
        );
    let symptom = "logs, exec, metrics and webhooks fail on an API server that cannot dial it";
    under(&object, symptom, [cause])
}
