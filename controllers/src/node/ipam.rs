//! Node IPAM: allocates a pod CIDR of each IP family to every node. Watches Nodes; writes `spec.podCIDR` and `spec.podCIDRs`.
//!
//! All nodes share one key, so allocation is serialized and no CIDR is assigned twice. Deleting a node frees its CIDR.

use std::collections::HashSet;
use std::sync::Arc;

use corten_api::rules::ip::{Family, pod_cidrs};
use corten_client::cache::{Cache, Caches, Change};
use corten_client::events::EventKind;
use corten_client::runner::{Action, Controller, Plan};
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::app::Starter;

/// The controller and the cache that it reads.
pub struct NodeIpam {
    /// All nodes.
    pub nodes: Cache<Node>,
    /// The cluster's pod CIDRs, primary first, each with the prefix length of a node's subnet.
    pub cluster: Vec<(IpNet, u8)>,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = NodeIpam {
        nodes: caches.of(),
        cluster: starter.config.pod_cidrs.clone(),
    };
    let runner = starter
        .runner(controller)
        .workers(1)
        .watch(&caches.of::<Node>(), NodeIpam::of_node);
    starter.spawn(runner);
}

impl NodeIpam {
    /// Enqueues the single key if the change affects CIDR allocation.
    pub fn of_node(&self, change: &Change<Node>) -> Vec<()> {
        let matters = matches!(change, Change::Deleted(_))
            || pod_cidrs(change.object()).len() < self.cluster.len();
        if matters { vec![()] } else { Vec::new() }
    }
}

impl Controller for NodeIpam {
    type Key = ();
    type View = Vec<Arc<Node>>;

    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn view(&self, (): &()) -> Vec<Arc<Node>> {
        self.nodes.list()
    }

    fn plan(&self, nodes: &Vec<Arc<Node>>, _now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let taken: Vec<IpNet> = nodes.iter().flat_map(|node| pod_cidrs(node)).collect();
        let free = self
            .cluster
            .iter()
            .map(|&(cidr, prefix)| (cidr, free_subnets(cidr, prefix, &taken)));
        let mut free: Vec<_> = free.collect();
        for node in nodes
            .iter()
            .filter(|node| node.metadata.deletion_timestamp.is_none())
        {
            let mut cidrs = pod_cidrs(node);
            if cidrs.len() >= self.cluster.len() {
                continue;
            }
            plan.begin_group();
            let held = cidrs.first().copied().map(Family::of);
            let missing = free
                .iter_mut()
                .filter(|(cidr, _)| Some(Family::of(*cidr)) != held);
            let added: Result<Vec<IpNet>, IpNet> = missing
                .map(|(cidr, free)| free.next().ok_or(*cidr))
                .collect();
            plan.push(match added {
                Ok(added) => {
                    cidrs.extend(added);
                    // The resourceVersion precondition guards against a concurrent assignment.
                    let metadata = json!({"resourceVersion": node.metadata.resource_version});
                    let spec = json!({"podCIDR": cidrs[0], "podCIDRs": cidrs});
                    Action::merge(&**node, json!({"metadata": metadata, "spec": spec}))
                }
                Err(full) => {
                    let name = node.metadata.name.as_deref().unwrap_or_default();
                    let message = format!("Node {name} has no range left of {full}");
                    Action::event(&**node, EventKind::Warning, "CIDRNotAvailable", message)
                }
            });
        }
        plan
    }
}

/// The subnets of `cluster` that overlap none of `taken`, lowest first.
fn free_subnets(cluster: IpNet, prefix: u8, taken: &[IpNet]) -> impl Iterator<Item = IpNet> {
    // A smaller CIDR occupies the subnet around it, a larger one all subnets within it.
    let widened =
        |cidr: &IpNet| IpNet::new_assert(cidr.addr(), cidr.prefix_len().min(prefix)).trunc();
    let taken: HashSet<IpNet> = taken
        .iter()
        .filter(|cidr| cluster.contains(&cidr.network()))
        .map(widened)
        .collect();
    cluster
        .subnets(prefix)
        .into_iter()
        .flatten()
        .filter(move |subnet| {
            !std::iter::successors(Some(*subnet), IpNet::supernet).any(|cidr| taken.contains(&cidr))
        })
}

#[cfg(test)]
mod tests {
    use corten_client::cache::CacheOptions;
    use corten_client::client::Patch;

    use super::*;

    fn node(name: &str, cidr: Option<&str>) -> Node {
        serde_json::from_value(
            json!({"metadata": {"name": name, "uid": name}, "spec": {"podCIDR": cidr}}),
        )
        .expect("node")
    }

    /// The ranges that a plan gives out, and `-` for an event.
    fn given(cluster: &str, nodes: Vec<Node>) -> Vec<String> {
        let cluster = cluster
            .split(',')
            .map(|cidr| cidr.parse().expect("range"))
            .zip([24, 64])
            .collect();
        let controller = NodeIpam {
            nodes: Cache::fixed(nodes, CacheOptions::all()),
            cluster,
        };
        let plan = controller.plan(&controller.view(&()), Timestamp::UNIX_EPOCH);
        let text = |action: &Action| match action {
            Action::Patch {
                patch: Patch::Merge(patch),
                ..
            } => patch["spec"]["podCIDRs"]
                .to_string()
                .replace(['[', '"', ']'], ""),
            _ => "-".to_owned(),
        };
        plan.actions.iter().map(text).collect()
    }

    #[test]
    fn nodes_get_the_lowest_free_ranges() {
        let nodes = vec![
            node("a", Some("10.244.1.0/24")),
            node("b", None),
            node("c", None),
            node("d", Some("10.0.0.0/24")),
        ];
        assert_eq!(
            given("10.244.0.0/16", nodes),
            ["10.244.0.0/24", "10.244.2.0/24"]
        );
        assert_eq!(
            given(
                "10.244.0.0/16",
                vec![node("a", Some("10.244.0.0/23")), node("b", None)]
            ),
            ["10.244.2.0/24"]
        );
    }

    #[test]
    fn an_exhausted_cluster_says_so() {
        let nodes = vec![node("a", None), node("b", None), node("c", None)];
        assert_eq!(
            given("10.244.0.0/23", nodes),
            ["10.244.0.0/24", "10.244.1.0/24", "-"]
        );
    }

    #[test]
    fn old_and_new_nodes_get_a_range_of_the_second_family() {
        let nodes = vec![node("a", Some("10.244.0.0/24")), node("b", None)];
        assert_eq!(
            given("10.244.0.0/16,fd00::/56", nodes),
            ["10.244.0.0/24,fd00::/64", "10.244.1.0/24,fd00:0:0:1::/64"]
        );
    }
}
