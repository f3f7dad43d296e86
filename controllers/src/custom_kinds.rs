//! The metadata of all custom objects, for the garbage collector, the namespace controller and the quota controller.
//!
//! One task follows the CustomResourceDefinitions and starts and stops a cache per kind. Invariant: objects are read as
//! stored, so a failing conversion webhook holds up no controller.
//!
//! The garbage collector has a second instance, for the kinds of aggregated API servers.

mod aggregated;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::codec::Decode;
use corten_api::custom::ANY_VERSION;
use corten_api::kinds::apiextensions::custom_resource_definition::{DESCRIPTOR, Names};
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_client::cache::{Cache, CacheOptions, Caches, Change, MetaCache};
use corten_client::object::Cached;
use corten_client::{Client, PartialObject, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::RwLock;
use serde::Deserialize;
use tokio::time::Instant;

use crate::cached_kind::Kind;

/// The ID of the first custom kind; those below are left to built-in kinds.
const FIRST_ID: usize = 1 << 16;
/// The API server allows 250 streams on a connection.
const WATCHES_PER_CONNECTION: usize = 200;
/// A deleted kind stays known at least this long, so that the dependents of its last objects are still collected.
const LINGER: Duration = Duration::from_secs(60);
/// How long a new kind's first list is waited for. Upstream's garbage collector waits as long.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Told of each change of an object, and with `None` that a kind's cache has synced or has missed [`SYNC_TIMEOUT`].
type Listener = Box<dyn Fn(&Kind, Option<&Change<PartialObject>>) + Send + Sync>;

/// A cheap handle; the default knows no kind and never syncs.
#[derive(Clone, Default)]
pub struct CustomKinds(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: RwLock<State>,
    listeners: RwLock<Vec<Listener>>,
}

#[derive(Default)]
struct State {
    /// Whether the initial definitions have arrived.
    synced: bool,
    kinds: BTreeMap<usize, Entry>,
}

struct Entry {
    kind: Arc<Kind>,
    identity: Identity,
    stop: Shutdown,
    started: Instant,
    deleted: Option<Instant>,
}

/// What a kind's cache is started from. If any of it changes, the kind counts as a new one.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    collection: Target,
    kind: String,
    namespaced: bool,
    /// If false, the cache stays empty: objects of the kind can be owners, but are not collected themselves.
    watched: bool,
}

/// Starts and stops the caches of one [`CustomKinds`].
struct Follower {
    kinds: CustomKinds,
    client: Client,
    shutdown: Shutdown,
    first_id: usize,
    started: usize,
}

impl Follower {
    /// Makes `served` the current kinds.
    fn update(&mut self, served: BTreeSet<Identity>) {
        for identity in self.kinds.retain(served) {
            if self.started.is_multiple_of(WATCHES_PER_CONNECTION) {
                self.client = self.client.with_new_watch_connection();
            }
            let id = self.first_id + self.started;
            self.kinds
                .start(id, identity, &self.client, self.shutdown.child());
            self.started += 1;
        }
        self.kinds.0.state.write().synced = true;
    }

    async fn follow_definitions(mut self) {
        let target = Target::resource(DESCRIPTOR.group, DESCRIPTOR.version, DESCRIPTOR.resource);
        let options = CacheOptions::all()
            .strip(|definition: &mut Definition| definition.metadata.annotations = None);
        let definitions = Cache::start_target(&self.client, target, options, &self.shutdown);
        definitions.wait_synced().await;
        let mut changes = definitions.subscribe();
        loop {
            while changes.try_next().is_some() {}
            let current = definitions.list();
            self.update(
                current
                    .iter()
                    .filter_map(|definition| definition.identity())
                    .collect(),
            );
            drop(tokio::time::timeout(LINGER, changes.next()).await);
        }
    }
}

/// The little that is kept of a definition.
#[derive(Debug, Clone, Deserialize)]
struct Definition {
    metadata: ObjectMeta,
    spec: Spec,
    status: Status,
}

#[derive(Debug, Clone, Deserialize)]
struct Spec {
    group: String,
    scope: String,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    accepted_names: Names,
}

impl CustomKinds {
    /// The instance of these caches, which starts on first use.
    pub fn of(caches: &Caches) -> Self {
        caches.shared(|client, shutdown| {
            Self::spawn(client, shutdown, FIRST_ID, Follower::follow_definitions)
        })
    }

    /// A new instance, which `follow` keeps current until `shutdown`.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        client: &Client,
        shutdown: &Shutdown,
        first_id: usize,
        follow: impl FnOnce(Follower) -> F,
    ) -> Self {
        let kinds = Self::default();
        let following = follow(Follower {
            kinds: kinds.clone(),
            client: client.clone(),
            shutdown: shutdown.clone(),
            first_id,
            started: 0,
        });
        let shared = Arc::clone(&kinds.0);
        let shutdown = shutdown.clone();
        spawn("custom-kinds", TaskKind::Critical, async move {
            tokio::select! {
                biased;
                // Cancel-safe: the caches stop with the same shutdown.
                () = shutdown.wait() => {}
                () = following => {}
            }
            // Listeners hold handles to this instance.
            shared.listeners.write().clear();
        });
        kinds
    }

    /// All kinds, the latest first.
    pub fn all(&self) -> Vec<Arc<Kind>> {
        self.0
            .state
            .read()
            .kinds
            .values()
            .rev()
            .map(|entry| Arc::clone(&entry.kind))
            .collect()
    }

    /// The kind with this ID.
    pub fn get(&self, id: usize) -> Option<Arc<Kind>> {
        self.0
            .state
            .read()
            .kinds
            .get(&id)
            .map(|entry| Arc::clone(&entry.kind))
    }

    /// Whether the definition of this kind was seen to be deleted.
    pub fn is_deleted(&self, id: usize) -> bool {
        self.0
            .state
            .read()
            .kinds
            .get(&id)
            .is_some_and(|entry| entry.deleted.is_some())
    }

    /// Whether the definitions have synced. The caches of their kinds may not have.
    pub fn is_synced(&self) -> bool {
        self.0.state.read().synced
    }

    /// Calls `listener` for what is cached already, and from then on; see [`Listener`].
    pub(crate) fn listen(
        &self,
        listener: impl Fn(&Kind, Option<&Change<PartialObject>>) + Send + Sync + 'static,
    ) {
        let mut listeners = self.0.listeners.write();
        for kind in self.all() {
            listener(&kind, None);
            for object in kind.cache.list() {
                listener(&kind, Some(&Change::Added(object)));
            }
        }
        listeners.push(Box::new(listener));
    }

    /// Stops the kinds that have not been served for long enough, and returns the served ones that have no cache yet.
    fn retain(&self, mut served: BTreeSet<Identity>) -> BTreeSet<Identity> {
        self.0.state.write().kinds.retain(|_, entry| {
            if served.remove(&entry.identity) {
                entry.deleted = None;
            } else if entry.deleted.get_or_insert_with(Instant::now).elapsed() >= LINGER {
                entry.stop.trigger();
            }
            !entry.stop.is_triggered()
        });
        served
    }

    fn start(&self, id: usize, identity: Identity, client: &Client, stop: Shutdown) {
        let options = CacheOptions::without_labels();
        let cache = match identity.watched {
            true => MetaCache::start_for(client, &identity.collection, options, &stop),
            false => MetaCache::fixed_for(&identity.collection, [], options),
        };
        let kind = Kind::new(id, &identity.kind, identity.namespaced, cache);
        let entry = Entry {
            kind: Arc::clone(&kind),
            identity,
            stop: stop.clone(),
            started: Instant::now(),
            deleted: None,
        };
        self.0.state.write().kinds.insert(id, entry);
        let shared = Arc::clone(&self.0);
        let feed = async move {
            let tell = |change: Option<&Change<PartialObject>>| {
                shared
                    .listeners
                    .read()
                    .iter()
                    .for_each(|listener| listener(&kind, change))
            };
            if tokio::time::timeout(SYNC_TIMEOUT, kind.cache.wait_synced())
                .await
                .is_err()
            {
                // Owners of this kind can still be looked up one by one.
                tell(None);
                kind.cache.wait_synced().await;
            }
            let mut changes = kind.cache.subscribe();
            tell(None);
            while let Some(change) = changes.next().await {
                tell(Some(&change));
            }
        };
        spawn("custom-kind", TaskKind::Critical, async move {
            tokio::select! {
                biased;
                () = stop.wait() => {}
                () = feed => {}
            }
        });
    }
}

impl Definition {
    /// `None` until the definition's names are accepted.
    fn identity(&self) -> Option<Identity> {
        let Names { plural, kind, .. } = &self.status.accepted_names;
        (!plural.is_empty() && !kind.is_empty()).then(|| Identity {
            collection: Target::resource(&self.spec.group, ANY_VERSION, plural),
            kind: kind.clone(),
            namespaced: self.spec.scope == "Namespaced",
            watched: true,
        })
    }
}

impl Decode for Definition {}

impl Cached for Definition {
    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
