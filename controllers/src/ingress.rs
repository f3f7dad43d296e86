//! Ingress status: publishes the addresses of the ready nodes whose ingress listens. Watches Ingresses, IngressClasses
//! and Nodes. Invariant: the status of another class's Ingress is never written.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::rules::cloud::is_leaving;
use corten_api::rules::ingress::{
    HTTP_PORT, HTTPS_PORT, class_of, is_built_in, is_labelled, open_ports, runs_on,
};
use corten_api::rules::node::{external_addresses, is_ready};
use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::runner::{Action, Controller, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::json;

use crate::starter::Starter;

/// The name of the index that finds the ready nodes whose ingress proxy listens on any port. All of them are stored
/// under the empty key.
const LISTENING: &str = "listening";
/// The name of the index that finds the nodes labelled to run the ingress proxy, whether ready or not. All of them are
/// stored under the empty key.
const LABELLED: &str = "ingress-label";
/// The number of node addresses of each IP family in the status of one Ingress.
///
/// Beyond this limit, further addresses are not listed, but their nodes still serve the Ingress.
///
/// Clients need only a few.
const ADDRESSES_MAX: usize = 100;

struct IngressStatus {
    ingresses: Cache<Ingress>,
    classes: Cache<IngressClass>,
    nodes: Cache<Node>,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    if !starter.config.ingress {
        return;
    }
    let controller = IngressStatus {
        ingresses: caches.of(),
        classes: caches.of(),
        nodes: caches.of(),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<Ingress>(), |_, change| {
            vec![ObjectName::of(&**change.object())]
        })
        .watch(&caches.of::<IngressClass>(), |this, _| this.all())
        .watch(&caches.of::<Node>(), |this, change| {
            if affects_addresses(change) {
                this.all()
            } else {
                Vec::new()
            }
        });
    starter.spawn(runner);
}

impl IngressStatus {
    fn all(&self) -> Vec<ObjectName> {
        self.ingresses
            .list()
            .iter()
            .map(|it| ObjectName::of(&**it))
            .collect()
    }
}

impl Controller for IngressStatus {
    type Key = ObjectName;
    /// An Ingress and the addresses to publish in its status. `None` if the Ingress is deleted or does not belong to
    /// the built-in ingress.
    type View = Option<(Arc<Ingress>, BTreeSet<IpAddr>)>;

    fn name(&self) -> &'static str {
        "ingress-controller"
    }

    fn view(&self, key: &ObjectName) -> Self::View {
        let ingress = self.ingresses.get_named(key)?;
        self.classes
            .get("", class_of(&ingress)?)
            .filter(|class| is_built_in(class))?;
        let has_tls = ingress.spec.as_ref()?.tls.iter().any(|tls| !tls.is_empty());
        let port = if has_tls { HTTPS_PORT } else { HTTP_PORT };
        Some((ingress, addresses(&listening_nodes(&self.nodes), port)))
    }

    fn plan(&self, view: &Self::View, _now: Timestamp) -> Plan {
        let Some((ingress, addresses)) = view else {
            return Plan::nothing();
        };
        let wanted: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
        let present = json!(ingress.status);
        if present["loadBalancer"]["ingress"]
            .as_array()
            .into_iter()
            .flatten()
            .eq(&wanted)
        {
            return Plan::nothing();
        }
        let patch = json!({"status": {"loadBalancer": {"ingress": wanted}}});
        Plan::of([Action::merge_status(&**ingress, patch)])
    }
}

/// The ready nodes whose ingress proxy listens on any port, as input for [`addresses`]. If any node has the ingress
/// label, only labelled nodes count, because a node reports its own ports but cannot set that label.
pub(crate) fn listening_nodes(nodes: &Cache<Node>) -> Vec<Arc<Node>> {
    let is_confined = nodes
        .indexed(LABELLED, |node| {
            Vec::from_iter(is_labelled(node).then(String::new))
        })
        .count_by_index(LABELLED, "")
        > 0;
    let mut listening = nodes
        .indexed(LISTENING, |node| {
            Vec::from_iter(listens(node).then(String::new))
        })
        .by_index(LISTENING, "");
    listening.retain(|node| runs_on(is_labelled(node), is_confined));
    listening
}

/// Whether the node's ingress takes new connections.
fn listens(node: &Node) -> bool {
    is_ready(node) && !is_leaving(node) && !open_ports(node).is_empty()
}

/// The addresses of the ready nodes whose ingress listens on `port`: the lowest ones of each family.
pub(crate) fn addresses(nodes: &[Arc<Node>], port: u16) -> BTreeSet<IpAddr> {
    let listening = nodes
        .iter()
        .filter(|node| listens(node) && open_ports(node).contains(&port));
    let all: BTreeSet<IpAddr> = listening
        .flat_map(|node| external_addresses(node))
        .collect();
    let v4 = all.iter().filter(|ip| ip.is_ipv4()).take(ADDRESSES_MAX);
    let v6 = all.iter().filter(|ip| ip.is_ipv6()).take(ADDRESSES_MAX);
    v4.chain(v6).copied().collect()
}

/// Whether this change to a Node can alter the ingress addresses that [`addresses`] returns.
pub(crate) fn affects_addresses(change: &Change<Node>) -> bool {
    let inputs = |node: &Node| listens(node).then(|| (open_ports(node), external_addresses(node)));
    change.old().and_then(|old| inputs(old)) != inputs(change.object())
        || change.old().is_some_and(|old| is_labelled(old)) != is_labelled(change.object())
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ConditionStatus;
    use corten_client::cache::CacheOptions;

    use super::*;

    #[test]
    fn once_a_node_has_the_label_no_other_is_published() {
        let node = |name: &str, label: &str, ready: ConditionStatus| {
            let node = json!({
                "metadata": {"name": name, "labels": {label: ""}, "annotations": {"corten.dev/ingress-ports": "80"}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            serde_json::from_value::<Node>(node).unwrap()
        };
        let label = corten_api::rules::ingress::NODE_LABEL;
        for (label, ready, expected) in [
            ("x", ConditionStatus::True, 2),
            (label, ConditionStatus::True, 1),
            (label, ConditionStatus::False, 0),
        ] {
            let all = [
                node("a", label, ready),
                node("b", "x", ConditionStatus::True),
            ];
            let nodes: Cache<Node> = Cache::fixed(all, CacheOptions::all());
            assert_eq!(listening_nodes(&nodes).len(), expected);
        }
        let [old, new] = ["x", label].map(|it| Arc::new(node("a", it, ConditionStatus::False)));
        assert!(affects_addresses(&Change::Deleted(Arc::clone(&new))));
        assert!(affects_addresses(&Change::Updated { old, new }));
    }

    #[test]
    fn the_addresses_of_each_family_have_a_limit() {
        let node = |number: usize| {
            let ips = [format!("192.0.2.{number}"), format!("2001:db8::{number}")];
            let listed = ips.map(|it| json!({"type": "InternalIP", "address": it}));
            let node = json!({"metadata": {"annotations": {"corten.dev/ingress-ports": "80"}},
                "status": {"conditions": [{"type": "Ready", "status": ConditionStatus::True}], "addresses": listed}});
            Arc::new(serde_json::from_value::<Node>(node).unwrap())
        };
        let nodes: Vec<_> = (0..=ADDRESSES_MAX).map(node).collect();
        assert_eq!(addresses(&nodes, 80).len(), 2 * ADDRESSES_MAX);
    }
}
