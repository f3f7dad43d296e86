//! The metadata of all custom objects, for the garbage collector, the namespace controller and the quota controller.
//!
//! One task follows the CustomResourceDefinitions and starts and stops a cache per kind. Invariant: objects are read as
//! stored, so a failing conversion webhook holds up no controller.

use std::collections::{BTreeMap, HashMap};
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

/// Told of each change of an object, and with `None` that a kind's cache has synced.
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
    stop: Shutdown,
    deleted: Option<Instant>,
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
            let kinds = Self::default();
            spawn(
                "custom-kinds",
                TaskKind::Critical,
                kinds.clone().follow(client.clone(), shutdown.clone()),
            );
            kinds
        })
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

    async fn follow(self, client: Client, shutdown: Shutdown) {
        let target = Target::resource(DESCRIPTOR.group, DESCRIPTOR.version, DESCRIPTOR.resource);
        let options = CacheOptions::all()
            .strip(|definition: &mut Definition| definition.metadata.annotations = None);
        let definitions = Cache::start_target(&client, target, options, &shutdown);
        let work = async {
            definitions.wait_synced().await;
            let (mut changes, mut watches, mut started) =
                (definitions.subscribe(), client.clone(), 0_usize);
            loop {
                while changes.try_next().is_some() {}
                for definition in self.retain(&definitions.list()) {
                    if started.is_multiple_of(WATCHES_PER_CONNECTION) {
                        watches = client.with_new_watch_connection();
                    }
                    self.start(FIRST_ID + started, definition, &watches, shutdown.child());
                    started += 1;
                }
                self.0.state.write().synced = true;
                drop(tokio::time::timeout(LINGER, changes.next()).await);
            }
        };
        tokio::select! {
            biased;
            // Cancel-safe: the caches stop with the same shutdown.
            () = shutdown.wait() => {}
            _ = work => {}
        }
        // Listeners hold handles to this.
        self.0.listeners.write().clear();
    }

    /// Stops the kinds that have been deleted for long enough, and returns the definitions that have no kind yet.
    fn retain<'a>(&self, definitions: &'a [Arc<Definition>]) -> Vec<&'a Definition> {
        let mut new: HashMap<_, _> = definitions
            .iter()
            .filter_map(|found| Some((found.identity()?, &**found)))
            .collect();
        self.0.state.write().kinds.retain(
            |_,
             Entry {
                 kind,
                 stop,
                 deleted,
             }| {
                let identity = (
                    kind.cache.target().clone(),
                    kind.kind.clone(),
                    kind.namespaced,
                );
                *deleted = new
                    .remove(&identity)
                    .is_none()
                    .then(|| deleted.unwrap_or_else(Instant::now));
                if deleted.is_some_and(|since| since.elapsed() >= LINGER) {
                    stop.trigger();
                }
                !stop.is_triggered()
            },
        );
        new.into_values().collect()
    }

    fn start(&self, id: usize, definition: &Definition, client: &Client, stop: Shutdown) {
        let Some((target, kind, namespaced)) = definition.identity() else {
            return;
        };
        let cache = MetaCache::start_for(client, &target, CacheOptions::without_labels(), &stop);
        let kind = Kind::new(id, &kind, namespaced, cache);
        let entry = Entry {
            kind: Arc::clone(&kind),
            stop: stop.clone(),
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
            kind.cache.wait_synced().await;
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
    /// Collection, kind and whether it is namespaced; `None` until these names are accepted.
    fn identity(&self) -> Option<(Target, String, bool)> {
        let Names { plural, kind, .. } = &self.status.accepted_names;
        let target = Target::resource(&self.spec.group, ANY_VERSION, plural);
        (!plural.is_empty() && !kind.is_empty())
            .then(|| (target, kind.clone(), self.spec.scope == "Namespaced"))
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
