//! The caches that the ingress's configuration comes from, and notifications of their changes.

use std::collections::BTreeMap;

use corten_api::rules::gateway::objects::{Gateway, GatewayClass, HttpRoute, ReferenceGrant};
use corten_api::rules::ingress::{class_of, is_built_in, is_labelled};
use corten_api::rules::ip::pod_cidrs;
use corten_api::rules::node::{external_addresses, is_ready};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::{Cache, CacheOptions};
use corten_client::{Client, Object};
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use tokio::sync::watch;

use crate::ingress::routes::Objects;

pub(super) struct Sources {
    pub(super) nodes: Cache<Node>,
    namespaces: Cache<Namespace>,
    classes: Cache<IngressClass>,
    ingresses: Cache<Ingress>,
    gateway_classes: Cache<GatewayClass>,
    gateways: Cache<Gateway>,
    routes: Cache<HttpRoute>,
    grants: Cache<ReferenceGrant>,
}

impl Sources {
    /// Starts the caches and returns when all are synced. `changed` fires when routes may have changed.
    pub(super) async fn start(
        client: &Client,
        changed: &watch::Sender<()>,
        shutdown: &Shutdown,
    ) -> Self {
        let this = Self {
            nodes: Cache::start(client, CacheOptions::network_view(), shutdown),
            namespaces: Cache::start(client, CacheOptions::all(), shutdown),
            classes: Cache::start(client, CacheOptions::all(), shutdown),
            ingresses: Cache::start(
                client,
                CacheOptions::all().strip(|it: &mut Ingress| it.status = None),
                shutdown,
            ),
            gateway_classes: Cache::start(client, CacheOptions::all(), shutdown),
            gateways: Cache::start(client, CacheOptions::all(), shutdown),
            routes: Cache::start(client, CacheOptions::all(), shutdown),
            grants: Cache::start(client, CacheOptions::all(), shutdown),
        };
        notify(&this.nodes, changed, |it| {
            (is_labelled(it), pod_cidrs(it), external_addresses(it))
        })
        .await;
        notify(&this.namespaces, changed, |it| it.metadata.labels.clone()).await;
        notify(&this.classes, changed, is_built_in).await;
        notify(&this.ingresses, changed, |it| {
            (it.metadata.generation, it.metadata.annotations.clone())
        })
        .await;
        notify(&this.gateway_classes, changed, |it| it.metadata.generation).await;
        notify(&this.gateways, changed, |it| it.metadata.generation).await;
        notify(&this.routes, changed, |it| it.metadata.generation).await;
        notify(&this.grants, changed, |it| it.metadata.generation).await;
        this
    }

    /// What `node` serves: nothing, if the ingress is confined to other nodes.
    pub(super) fn objects(&self, node: &str) -> Objects {
        if !self.ingress_nodes().contains_key(node) {
            return Objects::default();
        }
        let mut ingresses = self.ingresses.list();
        ingresses.retain(|it| {
            class_of(it)
                .and_then(|name| self.classes.get("", name))
                .is_some_and(|class| is_built_in(&class))
        });
        let routes = self.routes.list();
        let namespaces = routes.iter().filter_map(|route| {
            let name = route.metadata.namespace.as_ref()?;
            Some((
                name.clone(),
                self.namespaces.get("", name)?.metadata.labels.clone()?,
            ))
        });
        Objects {
            ingresses,
            gateway_classes: self.gateway_classes.list(),
            gateways: self.gateways.list(),
            grants: self.grants.list(),
            namespaces: namespaces.collect(),
            routes,
        }
    }

    /// Whether `node` records the events that all nodes would agree on. The first ready one does.
    pub(super) fn is_reporter(&self, node: &str) -> bool {
        self.ingress_nodes()
            .into_iter()
            .find(|(_, is_ready)| *is_ready)
            .is_none_or(|(name, _)| name == node)
    }

    /// The nodes that run the ingress, each with whether it is ready.
    fn ingress_nodes(&self) -> BTreeMap<String, bool> {
        let nodes = self.nodes.list();
        let is_confined = nodes.iter().any(|node| is_labelled(node));
        let selected = nodes
            .iter()
            .filter(|node| !is_confined || is_labelled(node));
        selected
            .filter_map(|node| Some((node.metadata.name.clone()?, is_ready(node))))
            .collect()
    }
}

/// Waits until the cache is synced. From then on, fires `changed` when an object comes or goes, or its `part` changes.
pub(super) async fn notify<K: Object, T: PartialEq + 'static>(
    cache: &Cache<K>,
    changed: &watch::Sender<()>,
    part: fn(&K) -> T,
) {
    cache.wait_synced().await;
    let (mut changes, changed) = (cache.subscribe(), changed.clone());
    spawn("ingress-changes", TaskKind::Critical, async move {
        while let Some(change) = changes.next().await {
            let new = change.object();
            if change.old().is_none_or(|old| {
                old.metadata().uid != new.metadata().uid || part(old) != part(new)
            }) {
                changed.send_replace(());
            }
        }
    });
}
