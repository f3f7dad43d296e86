//! Brings the Nodes of a starting cluster to the number that was asked for. An annotation on the namespace of the nodes'
//! Leases records how many nodes were registered before, in the cluster that this one was saved or forked from.
//!
//! Invariant: a node is registered only once, so a node that a test has deleted stays deleted in a copy of its cluster.

use corten_api::level::ApiLevel;
use corten_api::meta::NAMESPACE_NODE_LEASE;
use corten_api::rules::MetaExt;
use corten_api::rules::simulated_node::is_simulated;
use corten_base::clock;
use corten_client::options::{DeleteOptions, ListOptions, Patch};
use corten_client::runner::{Action, Executor, Plan};
use corten_client::{Client, Target};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::{NODES_MAX, object, provisioner};

/// In a test cluster, the annotation of the namespace `kube-node-lease` with the number of the last simulated node.
const REGISTERED: &str = "simulation.corten.dev/registered-nodes";

/// Registers the nodes up to the number `count` that were never registered, and removes the nodes above that number.
/// The first registration in a cluster also creates the StorageClass `standard`.
pub(super) async fn register(client: &Client, count: u16, level: ApiLevel) -> anyhow::Result<()> {
    let namespace: Namespace = client.get("", NAMESPACE_NODE_LEASE).await?;
    let recorded = namespace.metadata.annotation(REGISTERED);
    let recorded = recorded.and_then(|text| text.parse::<u16>().ok());
    if recorded == Some(count) {
        return Ok(());
    }
    let everything = ListOptions::default();
    let mut plan = Plan::nothing();
    if recorded.is_none() {
        let classes = client.list::<StorageClass>(&everything).await?;
        plan.extend(provisioner::create_class(&classes.items));
    }
    let registered = recorded.unwrap_or(0).min(NODES_MAX);
    let nodes = client.list::<Node>(&everything).await?.items;
    for number in 1..=count.max(registered) {
        let name = object::name(number);
        match nodes.iter().find(|node| node.metadata.name() == name) {
            None if number > registered => plan.push(Action::Create {
                target: Target::of::<Node>(),
                object: object::node(number, level, clock::now()),
            }),
            Some(node) if number > count && is_simulated(node) => {
                plan.extend(remove(client, node).await?);
            }
            _ => {}
        }
    }
    let record = json!({"metadata": {"annotations": {REGISTERED: count.to_string()}}});
    plan.push(Action::patch(&namespace, Patch::Merge(record)));
    match Executor::new(client.clone()).run(plan).await.first() {
        Some(failed) => anyhow::bail!("{}: {}", failed.action, failed.error),
        None => Ok(()),
    }
}

/// The actions that remove a node and its pods. The pod garbage collector would delete these pods only after a minute.
async fn remove(client: &Client, node: &Node) -> corten_client::Result<Vec<Action>> {
    let bound = ListOptions::default().fields(&format!("spec.nodeName={}", node.metadata.name()));
    let pods = client.list::<Pod>(&bound).await?.items;
    let at_once = |pod| Action::delete_with(pod, DeleteOptions::default().grace(0));
    let mut actions = vec![Action::delete(node)];
    actions.extend(pods.iter().map(at_once));
    Ok(actions)
}
