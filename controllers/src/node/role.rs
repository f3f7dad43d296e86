//! Node role controller: sets the control-plane label on nodes that run an API server. Watches Nodes and the Endpoints
//! `default/kubernetes`, which list the servers' addresses.
//!
//! Node agents may not set role labels themselves. Invariant: the label is never removed, because a server that is down
//! may return.

use std::sync::Arc;

use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Endpoints, Node};
use serde_json::json;

use crate::app::Starter;

/// The role label; its value is empty.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// The controller and the caches that it reads.
pub struct NodeRoles {
    /// All nodes.
    pub nodes: Cache<Node>,
    /// Endpoints, at least `default/kubernetes`.
    pub endpoints: Cache<Endpoints>,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = NodeRoles {
        nodes: caches.of(),
        endpoints: caches.of(),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<Node>(), NodeRoles::of_node)
        .watch(&caches.of::<Endpoints>(), NodeRoles::of_endpoints);
    starter.spawn(runner);
}

/// The API servers.
fn servers() -> ObjectName {
    ObjectName::new("default", "kubernetes")
}

impl NodeRoles {
    /// Keys to enqueue for a changed node.
    pub fn of_node(&self, change: &Change<Node>) -> Vec<ObjectName> {
        let missing = !change.is_removed() && !has_role(change.object());
        let key = missing.then(|| ObjectName::of(&**change.object()));
        key.into_iter().collect()
    }

    /// Keys to enqueue for changed Endpoints: every node, when they are the API servers'.
    pub fn of_endpoints(&self, change: &Change<Endpoints>) -> Vec<ObjectName> {
        if ObjectName::of(&**change.object()) != servers() {
            return Vec::new();
        }
        let nodes = self.nodes.list();
        nodes.iter().map(|node| ObjectName::of(&**node)).collect()
    }
}

fn has_role(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    labels.is_some_and(|labels| labels.contains_key(CONTROL_PLANE))
}

/// Whether an API server has an address of the node.
fn serves(node: &Node, servers: &Endpoints) -> bool {
    let own = node.status.as_ref().and_then(|it| it.addresses.as_ref());
    let own = own.into_iter().flatten();
    let mut own = own.filter(|address| address.type_ == "InternalIP");
    own.any(|own| {
        let subsets = servers.subsets.iter().flatten();
        let mut addresses = subsets.flat_map(|subset| subset.addresses.iter().flatten());
        addresses.any(|address| address.ip == own.address)
    })
}

impl Controller for NodeRoles {
    type Key = ObjectName;
    /// The node, if it is to get the label.
    type View = Option<Arc<Node>>;

    fn name(&self) -> &'static str {
        "node-role-controller"
    }

    fn view(&self, key: &ObjectName) -> Option<Arc<Node>> {
        let servers = self.endpoints.get_named(&servers())?;
        let node = self.nodes.get_named(key)?;
        (!has_role(&node) && serves(&node, &servers)).then_some(node)
    }

    fn plan(&self, node: &Option<Arc<Node>>, _now: Timestamp) -> Plan {
        let labels = json!({"metadata": {"labels": {CONTROL_PLANE: ""}}});
        let patch = node
            .iter()
            .map(|node| Action::merge(&**node, labels.clone()));
        Plan::of(patch)
    }
}

#[cfg(test)]
mod tests {
    use corten_client::cache::CacheOptions;

    use super::*;

    #[test]
    fn hosts_of_api_servers_are_labelled_once() {
        let node = |name: &str, ip: &str, label: &str| {
            let address = json!({"type": "InternalIP", "address": ip});
            let node = json!({
                "metadata": {"name": name, "labels": {label: ""}}, "status": {"addresses": [address]},
            });
            serde_json::from_value::<Node>(node).expect("a node")
        };
        let servers = json!({
            "metadata": {"name": "kubernetes", "namespace": "default"},
            "subsets": [{"addresses": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]}],
        });
        let servers: Endpoints = serde_json::from_value(servers).expect("endpoints");
        let nodes = [
            node("server", "10.0.0.1", "x"),
            node("labelled", "10.0.0.2", CONTROL_PLANE),
            node("worker", "10.0.0.3", "x"),
        ];
        let controller = NodeRoles {
            nodes: Cache::fixed(nodes, CacheOptions::all()),
            endpoints: Cache::fixed([servers.clone()], CacheOptions::all()),
        };
        let affected_keys = controller.of_endpoints(&Change::Added(Arc::new(servers)));
        assert_eq!(affected_keys.len(), 3);
        let plans = affected_keys.iter().map(|key| {
            let view = controller.view(key);
            controller.plan(&view, Timestamp::UNIX_EPOCH).actions
        });
        let written: Vec<String> = plans.flatten().map(|it| it.to_string()).collect();
        assert_eq!(written, ["patch nodes server"]);
    }
}
