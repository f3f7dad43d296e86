//! Lets the nodes that run the ingress read its certificates and htpasswd files.
//!
//! Invariant: a node can only list or watch one named Secret that an Ingress or Gateway of the built-in ingress uses,
//! and only with a field selector for these. So naming any other Secret in an Ingress discloses nothing.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::json::Get;
use corten_api::rules::gateway::objects::{Gateway, GatewayClass, ReferenceGrant};
use corten_api::rules::keys::SECRET_TYPE_TLS;
use corten_api::rules::{gateway, ingress};
use corten_api::selector::FieldSelector;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::Attributes;
use super::live::key_of;
use crate::objects::{Change, FOLLOW_QUEUE, Objects, Resource};

const FOLLOWED: [(&str, &str); 6] = [
    ("", "nodes"),
    ("networking.k8s.io", "ingressclasses"),
    ("networking.k8s.io", "ingresses"),
    (gateway::GROUP, "gatewayclasses"),
    (gateway::GROUP, "gateways"),
    (gateway::GROUP, "referencegrants"),
];
/// How often to look for a resource whose CustomResourceDefinition is not installed.
const RETRY: Duration = Duration::from_secs(1);

/// Values by namespace and name.
type ByName<T> = BTreeMap<(String, String), T>;

/// The Secrets that the ingress uses, and the nodes that run it.
#[derive(Default)]
pub(super) struct Certificates {
    /// The resources that have been listed. Until Nodes are, it is unknown whether any is labelled.
    listed: HashSet<&'static str>,
    labelled_nodes: ByName<()>,
    built_in_classes: ByName<()>,
    /// The class and the Secrets of each Ingress.
    ingresses: ByName<(String, Vec<String>)>,
    gateway_classes: ByName<Arc<GatewayClass>>,
    gateways: ByName<Arc<Gateway>>,
    grants: ByName<Arc<ReferenceGrant>>,
}

/// Keeps `index` current until `shutdown`.
pub(super) fn follow(
    index: &Arc<RwLock<Certificates>>,
    objects: &Arc<dyn Objects>,
    shutdown: &Shutdown,
) {
    for (group, name) in FOLLOWED {
        let (index, objects, stop) = (Arc::clone(index), Arc::clone(objects), shutdown.clone());
        spawn("authz-ingress", TaskKind::Critical, async move {
            let (sender, mut changes) = mpsc::channel(FOLLOW_QUEUE);
            let send = async {
                loop {
                    objects
                        .follow(Resource { group, name }, sender.clone())
                        .await;
                    drop(sender.send(Change::Reset(Default::default())).await);
                    tokio::time::sleep(RETRY).await;
                }
            };
            let receive = async {
                while let Some(change) = changes.recv().await {
                    index.write().apply(name, change);
                }
            };
            tokio::select! {
                biased;
                () = stop.wait() => {}
                () = receive => {}
                _ = send => {}
            }
        });
    }
}

impl Certificates {
    fn apply(&mut self, resource: &'static str, change: Change) {
        self.listed.insert(resource);
        match resource {
            "nodes" => update(&mut self.labelled_nodes, change, |node| {
                node.at("metadata")
                    .at("labels")
                    .get(ingress::NODE_LABEL)
                    .map(|_| ())
            }),
            "ingressclasses" => update(&mut self.built_in_classes, change, |class| {
                ingress::is_built_in(&typed(class)?).then_some(())
            }),
            "ingresses" => update(&mut self.ingresses, change, |object| {
                let object = typed(object)?;
                let secrets = ingress::secrets_of(&object)
                    .chain(ingress::htpasswd_secret(&object.metadata))
                    .map(str::to_owned)
                    .collect();
                Some((ingress::class_of(&object)?.to_owned(), secrets))
            }),
            "gatewayclasses" => update(&mut self.gateway_classes, change, typed),
            "gateways" => update(&mut self.gateways, change, typed),
            _ => update(&mut self.grants, change, typed),
        }
    }

    /// Whether this is a node's read of a Secret that its ingress needs.
    pub(super) fn allows(&self, asked: &Attributes<'_>) -> bool {
        let is_narrow = |text| {
            FieldSelector::parse(text).is_ok_and(|it| {
                // Proxies of older releases select by type.
                it.required_value(ingress::KEY_PAIR_FIELD) == Some("true")
                    || it.required_value(ingress::HTPASSWD_FIELD) == Some("true")
                    || it.required_value("type") == Some(SECRET_TYPE_TLS)
            })
        };
        let runs_ingress = |node: &str| {
            let labelled = &self.labelled_nodes;
            self.listed.contains("nodes") && (labelled.is_empty() || has(labelled, node))
        };
        (asked.group, asked.resource, asked.subresource) == ("", "secrets", "")
            && matches!(asked.verb, "list" | "watch")
            && !asked.name.is_empty()
            && asked.user.node_name().is_some_and(runs_ingress)
            && asked.field_selector.is_some_and(is_narrow)
            && (self.ingress_uses(asked.namespace, asked.name)
                || self.gateway_uses(asked.namespace, asked.name))
    }

    fn ingress_uses(&self, namespace: &str, name: &str) -> bool {
        let from = self
            .ingresses
            .range((namespace.to_owned(), String::new())..);
        from.take_while(|(key, _)| key.0 == namespace)
            .any(|(_, (class, secrets))| {
                secrets.iter().any(|it| it == name) && has(&self.built_in_classes, class)
            })
    }

    fn gateway_uses(&self, namespace: &str, name: &str) -> bool {
        let gateways = values(&self.gateways);
        let resolved = gateway::resolve(
            &values(&self.gateway_classes),
            &gateways,
            &values(&self.grants),
        );
        resolved
            .iter()
            .flat_map(gateway::Resolved::secrets)
            .any(|secret| secret == (namespace, name))
    }
}

/// Applies a change. `map` keeps the objects for which `read` has a value.
fn update<T>(map: &mut ByName<T>, change: Change, read: impl Fn(&Value) -> Option<T>) {
    let entry = |object: &Value| Some((key_of(object), read(object)?));
    match change {
        Change::Reset(all) => *map = all.iter().filter_map(|it| entry(&it)).collect(),
        Change::Removed { namespace, name } => drop(map.remove(&(namespace, name))),
        Change::Set(object) => {
            map.remove(&key_of(&object));
            map.extend(entry(&object));
        }
    }
}

fn typed<T: DeserializeOwned>(object: &Value) -> Option<T> {
    T::deserialize(object).ok()
}

fn has(cluster_scoped: &ByName<()>, name: &str) -> bool {
    cluster_scoped.contains_key(&(String::new(), name.to_owned()))
}

fn values<T: Clone>(map: &ByName<T>) -> Vec<T> {
    map.values().cloned().collect()
}
