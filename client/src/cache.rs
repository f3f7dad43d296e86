//! An in-memory copy of a collection, kept current by a watch: lookups, indexes and a stream of changes.
//!
//! ```text
//! watch ──▶ reflector (one task) ──▶ store (lock, short) ──▶ subscribers (bounded channels)
//! ```
//!
//! A cache is read-only and may lag behind the server. Invariants: objects are immutable `Arc`s; a subscriber sees
//! every change once, in order, and only after the store holds it; a slow subscriber applies backpressure to the
//! reflector.

mod caches;
mod changes;
mod progress;
mod reflector;
mod store;

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};

pub use caches::Caches;
pub use changes::{Change, Changes};
pub use progress::Contents;
use progress::{AnyCache, Progress};
pub(crate) use progress::{Started, Tracker};
use store::Store;

use crate::client::{Client, ListOptions};
use crate::object::{Cached, Object, ObjectName, PartialObject, Revision, Target};

/// Computes the index keys of an object.
pub type IndexFn<T> = Arc<dyn Fn(&T) -> Vec<String> + Send + Sync>;

/// Which objects to cache and how to index them.
pub struct CacheOptions<T> {
    select: ListOptions,
    indexes: Vec<(&'static str, IndexFn<T>)>,
    strip: Option<fn(&mut T)>,
}

impl<T> Default for CacheOptions<T> {
    fn default() -> Self {
        Self {
            select: ListOptions::default(),
            indexes: Vec::new(),
            strip: None,
        }
    }
}

impl<T: Cached> CacheOptions<T> {
    /// Everything of the kind, without indexes.
    pub fn all() -> Self {
        Self::default()
    }

    /// Only what these options select.
    #[must_use]
    pub fn select(mut self, select: ListOptions) -> Self {
        self.select = select;
        self
    }

    /// Adds an index for [`Cache::by_index`].
    #[must_use]
    pub fn index(
        mut self,
        name: &'static str,
        keys: impl Fn(&T) -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        self.indexes.push((name, Arc::new(keys)));
        self
    }

    /// Drops unused fields from each object before it is cached. `managedFields` is always dropped.
    #[must_use]
    pub fn strip(mut self, strip: fn(&mut T)) -> Self {
        self.strip = Some(strip);
        self
    }
}

impl CacheOptions<PartialObject> {
    /// All objects, without their labels and annotations, to save memory.
    pub fn without_labels() -> Self {
        Self::all().strip(|object| {
            object.metadata.labels = None;
            object.metadata.annotations = None;
        })
    }
}

struct Shared<T> {
    store: parking_lot::RwLock<Store<T>>,
    tracker: Arc<Tracker>,
    select: ListOptions,
}

impl<T: Cached> AnyCache for Shared<T> {
    fn tracker(&self) -> &Tracker {
        &self.tracker
    }

    fn contents(&self) -> Contents {
        let version = |it: &Arc<T>| (ObjectName::of(&**it), Revision::of(it.meta()));
        Contents {
            target: self.tracker.target.clone(),
            select: self.select.clone(),
            objects: self.store.read().iter().map(version).collect(),
        }
    }
}

impl Client {
    /// What the running caches of this client and its clones hold now. It copies the name of every object.
    pub fn cached(&self) -> Vec<Contents> {
        self.caches.contents()
    }
}

/// A cheap handle; clones share the copy.
pub struct Cache<T: Cached> {
    shared: Arc<Shared<T>>,
}

/// A cache of metadata of any kind.
pub type MetaCache = Cache<PartialObject>;

impl<T: Cached> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<T: Cached> std::fmt::Debug for Cache<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cache({}, {} objects)", self.target(), self.len())
    }
}

impl<K: Object> Cache<K> {
    /// Starts watching a typed kind, until `shutdown`.
    pub fn start(client: &Client, options: CacheOptions<K>, shutdown: &Shutdown) -> Self {
        Self::start_target(client, Target::of::<K>(), options, shutdown)
    }

    /// A synced cache with these objects and no watch, for tests.
    pub fn fixed(objects: impl IntoIterator<Item = K>, options: CacheOptions<K>) -> Self {
        Self::fixed_target(Target::of::<K>(), objects, options)
    }
}

impl MetaCache {
    /// Starts watching the metadata of any kind, until `shutdown`.
    pub fn start_for(
        client: &Client,
        target: &Target,
        options: CacheOptions<PartialObject>,
        shutdown: &Shutdown,
    ) -> Self {
        Self::start_target(client, target.collection(), options, shutdown)
    }

    /// A metadata cache with these objects and no watch, for tests.
    pub fn fixed_for(
        target: &Target,
        objects: impl IntoIterator<Item = PartialObject>,
        options: CacheOptions<PartialObject>,
    ) -> Self {
        Self::fixed_target(target.collection(), objects, options)
    }
}

impl<T: Cached> Cache<T> {
    /// Starts watching `target` until `shutdown`, and decodes its objects as `T`.
    pub fn start_target(
        client: &Client,
        target: Target,
        options: CacheOptions<T>,
        shutdown: &Shutdown,
    ) -> Self {
        let cache = Self::detached(target, options);
        client
            .caches
            .add(Arc::<Shared<T>>::downgrade(&cache.shared));
        let reflector = reflector::Reflector::new(client.clone(), cache.clone(), shutdown.clone());
        spawn("cache", TaskKind::Critical, reflector.run());
        cache
    }

    fn fixed_target(
        target: Target,
        objects: impl IntoIterator<Item = T>,
        options: CacheOptions<T>,
    ) -> Self {
        let cache = Self::detached(target, options);
        for object in objects {
            // Nobody can have subscribed yet.
            drop(cache.shared.store.write().put(object));
        }
        cache.advance(true);
        // There is no server that it could lag behind.
        let progress = &cache.shared.tracker.progress;
        progress.send_modify(|progress| progress.refreshed = u64::MAX);
        cache
    }

    fn detached(target: Target, options: CacheOptions<T>) -> Self {
        let store = Store::new(options.indexes, options.strip);
        let shared = Shared {
            store: parking_lot::RwLock::new(store),
            tracker: Tracker::new(target),
            select: options.select,
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Adds an index for [`Cache::by_index`], including the objects that are already cached. All clones share it. Does
    /// nothing if `name` exists, so one name must always go with the same function.
    #[must_use]
    pub fn with_index(self, name: &'static str, keys: fn(&T) -> Vec<String>) -> Self {
        self.shared.store.write().add_index(name, Arc::new(keys));
        self
    }

    /// The collection that this is a copy of.
    pub fn target(&self) -> &Target {
        &self.shared.tracker.target
    }

    /// One object; the namespace is "" for cluster scope.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<T>> {
        self.shared.store.read().get(namespace, name).cloned()
    }

    /// One object by its name.
    pub fn get_named(&self, name: &ObjectName) -> Option<Arc<T>> {
        self.get(&name.namespace, &name.name)
    }

    /// All objects, in order of namespace and name.
    pub fn list(&self) -> Vec<Arc<T>> {
        self.shared.store.read().iter().cloned().collect()
    }

    /// All objects of a namespace, in order of name.
    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        self.shared
            .store
            .read()
            .namespace(namespace)
            .cloned()
            .collect()
    }

    /// All objects that `index` maps to `key`, sorted by namespace and name. Panics if the index is not registered.
    pub fn by_index(&self, index: &'static str, key: &str) -> Vec<Arc<T>> {
        self.shared.store.read().by_index(index, key)
    }

    /// Visits all objects under one lock, without copying the list; `visit` must be short.
    pub fn for_each(&self, mut visit: impl FnMut(&Arc<T>)) {
        self.shared.store.read().iter().for_each(&mut visit);
    }

    /// How many objects are held.
    pub fn len(&self) -> usize {
        self.shared.store.read().len()
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the initial state has arrived.
    pub fn is_synced(&self) -> bool {
        self.shared.tracker.progress.borrow().synced
    }

    /// The newest revision seen, by event or bookmark.
    pub fn revision(&self) -> Revision {
        self.shared.tracker.progress.borrow().revision
    }

    /// Returns when the initial state has arrived. Cancel-safe.
    pub async fn wait_synced(&self) {
        let mut progress = self.shared.tracker.progress.subscribe();
        // The sender lives in `self.shared`, so the channel cannot close.
        let _ = progress.wait_for(|progress| progress.synced).await;
    }

    /// Waits until the cache reaches `revision`. Returns false if `limit` elapses first.
    pub async fn wait_revision(&self, revision: Revision, limit: Duration) -> bool {
        let mut progress = self.shared.tracker.progress.subscribe();
        let reached = progress.wait_for(|progress| progress.revision >= revision);
        tokio::time::timeout(limit, reached).await.is_ok()
    }

    /// Waits until `holds` is true, checking after every change. Returns false if `limit` elapses first.
    pub async fn wait_until(&self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let mut progress = self.shared.tracker.progress.subscribe();
        let reached = progress.wait_for(|_| holds(self));
        tokio::time::timeout(limit, reached).await.is_ok()
    }

    /// Waits until the cache holds every write that was acknowledged before the call, as a live LIST would. Returns false
    /// if `limit` elapses or the cache stops first.
    pub async fn refresh(&self, limit: Duration) -> bool {
        let served = tokio::time::timeout(limit, self.tracker().refresh());
        served.await.unwrap_or(false)
    }

    pub(crate) fn tracker(&self) -> &Arc<Tracker> {
        &self.shared.tracker
    }

    /// The current objects as `Added`, then every change.
    pub fn subscribe(&self) -> Changes<T> {
        self.shared.store.write().subscribe()
    }

    /// Puts an object as if the watch had brought it: for tests on a fixed cache.
    pub async fn put_for_test(&self, object: T) {
        let sent = self.shared.store.write().put(object);
        self.advance(true);
        sent.deliver().await;
    }

    /// Removes an object as if the watch had said so: for tests on a fixed cache.
    pub async fn remove_for_test(&self, namespace: &str, name: &str) {
        let sent = self.shared.store.write().remove(namespace, name, None);
        self.advance(true);
        sent.deliver().await;
    }

    /// Publishes the store's revision to waiters, and that the initial state is complete.
    fn advance(&self, synced: bool) {
        let revision = self.shared.store.read().revision();
        self.shared.tracker.progress.send_modify(|progress| {
            progress.synced |= synced;
            progress.revision = revision;
        });
    }
}

#[cfg(test)]
mod tests;
