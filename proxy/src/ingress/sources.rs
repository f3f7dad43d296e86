//! The caches that the ingress's configuration comes from, and notifications of their changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::rules::MetaExt;
use corten_api::rules::gateway::objects::{Gateway, GatewayClass, HttpRoute, ReferenceGrant};
use corten_api::rules::ingress::{class_of, is_built_in, is_labelled, open_ports};
use corten_api::rules::ip::pod_cidrs;
use corten_api::rules::node::{external_addresses, is_ready};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::{Cache, CacheOptions, Change};
use corten_client::{Object, ObjectName};
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shared;
use crate::services::sync::service_of;

/// What has changed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    IngressClasses,
    /// A Gateway or its class. All are checked together, because they compete for ports.
    Gateways,
    /// The ReferenceGrants of a namespace.
    Grants(String),
    Ingress(ObjectName),
    HttpRoute(ObjectName),
    Namespace(String),
    Node(String),
    Secret(ObjectName),
    /// A Service or one of its EndpointSlices.
    Service(ObjectName),
    Policies,
}

/// The changes that are not processed yet. It is a set, so that a slow ingress process never blocks a cache.
#[derive(Default)]
pub(super) struct Queue {
    keys: Mutex<BTreeSet<Key>>,
    added: Notify,
}

pub(super) struct Sources {
    pub(super) nodes: Cache<Node>,
    pub(super) namespaces: Cache<Namespace>,
    pub(super) classes: Cache<IngressClass>,
    pub(super) ingresses: Cache<Ingress>,
    pub(super) gateway_classes: Cache<GatewayClass>,
    pub(super) gateways: Cache<Gateway>,
    pub(super) routes: Cache<HttpRoute>,
    pub(super) grants: Cache<ReferenceGrant>,
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
}

impl Sources {
    pub(super) fn start(shared: &Shared, shutdown: &Shutdown) -> Self {
        let client = &shared.client;
        Self {
            services: shared.services.clone(),
            slices: shared.slices.clone(),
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
        }
    }

    /// Returns when all caches are synced and their objects are in `queue`. Later changes follow.
    pub(super) async fn subscribe(&self, queue: &Arc<Queue>) {
        let node = |it: &Node| {
            (
                is_labelled(it),
                is_ready(it),
                pod_cidrs(it),
                external_addresses(it),
                open_ports(it),
            )
        };
        queue
            .follow(&self.nodes, node, |it| {
                Some(Key::Node(it.metadata.name().to_owned()))
            })
            .await;
        let labels = |it: &Namespace| it.metadata.labels.clone();
        queue
            .follow(&self.namespaces, labels, |it| {
                Some(Key::Namespace(it.metadata.name().to_owned()))
            })
            .await;
        let ingress = |it: &Ingress| (generation(it), it.metadata.annotations.clone());
        queue
            .follow(&self.ingresses, ingress, |it| {
                Some(Key::Ingress(ObjectName::of(it)))
            })
            .await;
        queue
            .follow(&self.routes, generation, |it| {
                Some(Key::HttpRoute(ObjectName::of(it)))
            })
            .await;
        queue
            .follow(&self.classes, is_built_in, |_| Some(Key::IngressClasses))
            .await;
        queue
            .follow(&self.gateway_classes, generation, |_| Some(Key::Gateways))
            .await;
        queue
            .follow(&self.gateways, generation, |_| Some(Key::Gateways))
            .await;
        queue
            .follow(&self.grants, generation, |it| {
                Some(Key::Grants(it.metadata.namespace().to_owned()))
            })
            .await;
        queue
            .follow(&self.services, version, |it| {
                Some(Key::Service(ObjectName::of(it)))
            })
            .await;
        queue
            .follow(&self.slices, version, |it| {
                let service = service_of(it).pop()?;
                let (namespace, name) = service.split_once('/')?;
                Some(Key::Service(ObjectName::new(namespace, name)))
            })
            .await;
    }

    /// The Ingress, if its class is the built-in ingress's.
    pub(super) fn ingress(&self, name: &ObjectName) -> Option<Arc<Ingress>> {
        let ingress = self.ingresses.get_named(name)?;
        let class = self.classes.get("", class_of(&ingress)?)?;
        is_built_in(&class).then_some(ingress)
    }
}

impl Queue {
    pub(super) fn add(&self, key: Key) {
        self.keys.lock().insert(key);
        self.added.notify_one();
    }

    pub(super) fn take(&self) -> BTreeSet<Key> {
        std::mem::take(&mut self.keys.lock())
    }

    /// Cancel-safe.
    pub(super) async fn wait(&self) {
        while self.keys.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Waits until the cache is synced. Adds an object's `key` when it comes or goes, or its `part` changes.
    async fn follow<K: Object, T: PartialEq + 'static>(
        self: &Arc<Self>,
        cache: &Cache<K>,
        part: fn(&K) -> T,
        key: fn(&K) -> Option<Key>,
    ) {
        cache.wait_synced().await;
        let (mut changes, queue) = (cache.subscribe(), Arc::clone(self));
        let add = move |change: Change<K>| {
            let (old, new) = (change.old(), change.object());
            if old.is_none_or(|old| {
                old.metadata().uid != new.metadata().uid || part(old) != part(new)
            }) {
                // The keys differ if a slice has moved to another Service.
                for key in old.into_iter().chain([new]).filter_map(|it| key(it)) {
                    queue.add(key);
                }
            }
        };
        while let Some(change) = changes.try_next() {
            add(change);
        }
        spawn("ingress-changes", TaskKind::Critical, async move {
            while let Some(change) = changes.next().await {
                add(change);
            }
        });
    }
}

fn generation<K: Object>(object: &K) -> Option<i64> {
    object.metadata().generation
}

fn version<K: Object>(object: &K) -> Option<String> {
    object.metadata().resource_version.clone()
}
