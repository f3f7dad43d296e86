//! The objects and indexes of a client cache, without any I/O. Invariant: after every method, each index holds exactly
//! the keys that its function gives for the cached objects.

pub(crate) mod changes;
pub(crate) mod progress;
pub(crate) mod reads;
pub(crate) mod slot;
pub(crate) mod started;
pub(crate) mod untyped;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::object::{ObjectName, Revision};
use changes::{AnyChange, Change, Delivery, Subscribers, Subscription};
use slot::{Compression, Reader, Slot};
use untyped::{AnyObject, Decoded, IndexFn, StripFn};

struct Index {
    name: &'static str,
    keys: IndexFn,
    entries: HashMap<String, BTreeSet<ByName>>,
}

impl Index {
    /// Updates the index for a change of one object from `old` to `new`, which have the same name. `None` means that
    /// the object did not exist before, or does not exist after.
    fn replace(&mut self, old: Option<&Version>, new: Option<&Version>) {
        let mut keys = new.map(|it| (self.keys)(&*it.object)).unwrap_or_default();
        keys.sort_unstable();
        if let Some(old) = old {
            let before = (self.keys)(&*old.object);
            for key in before.iter().filter(|it| keys.binary_search(it).is_err()) {
                if let Some(entries) = self.entries.get_mut(key) {
                    entries.remove(&ByName(Arc::clone(&old.slot)));
                    if entries.is_empty() {
                        self.entries.remove(key);
                    }
                }
            }
        }
        let Some(new) = new else { return };
        for key in keys {
            self.entries
                .entry(key)
                .or_default()
                .replace(ByName(Arc::clone(&new.slot)));
        }
    }
}

/// A slot together with its decoded object.
struct Version {
    slot: Arc<Slot>,
    object: Arc<dyn AnyObject>,
}

impl Version {
    fn of(slot: Arc<Slot>, reader: Reader<'_>) -> Self {
        let object = reader.peek(&slot);
        Self { slot, object }
    }
}

/// Orders objects by namespace and name, without a copy of either.
struct ByName(Arc<Slot>);

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (&self.0.namespace, &self.0.name).cmp(&(&other.0.namespace, &other.0.name))
    }
}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByName {}

/// The cached objects, indexes and subscribers.
pub(crate) struct Store {
    /// The objects, by namespace and then by name. With nested maps, lookups need no allocation, and lists are ordered.
    objects: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Arc<Slot>>>,
    count: usize,
    /// The cached object versions whose JSON is larger than [`reads::SMALL_BYTES`], keyed by their memory address. This
    /// map is usually empty. A version that has left the cache stays listed while a pending change notification may
    /// still refer to it, and the weak pointer keeps its address from being reused meanwhile.
    large: BTreeMap<usize, Weak<dyn AnyObject>>,
    /// How many entries of `large` the last pruning kept. The next pruning waits for twice as many, so that a put takes
    /// constant time on average.
    large_kept: usize,
    indexes: Vec<Index>,
    strip: Option<StripFn>,
    compression: Option<Arc<Compression>>,
    revision: Revision,
    subscribers: Subscribers,
    /// The most objects that one lookup has visited.
    largest_lookup: AtomicUsize,
}

impl Store {
    pub(crate) fn new(
        indexes: Vec<(&'static str, IndexFn)>,
        strip: Option<StripFn>,
        compression: Option<Arc<Compression>>,
    ) -> Self {
        let indexes = indexes
            .into_iter()
            .map(|(name, keys)| Index {
                name,
                keys,
                entries: HashMap::new(),
            })
            .collect();
        Self {
            objects: BTreeMap::new(),
            count: 0,
            large: BTreeMap::new(),
            large_kept: 0,
            indexes,
            strip,
            compression,
            revision: Revision::default(),
            subscribers: Subscribers::default(),
            largest_lookup: AtomicUsize::default(),
        }
    }

    pub(crate) fn add_index(&mut self, name: &'static str, keys: IndexFn) {
        if self.has_index(name) {
            return;
        }
        let mut index = Index {
            name,
            keys,
            entries: HashMap::new(),
        };
        let reader = self.reader();
        for slot in self.iter() {
            index.replace(None, Some(&Version::of(Arc::clone(slot), reader)));
        }
        self.indexes.push(index);
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        Reader::of(self.compression.as_deref())
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Slot>> {
        self.objects.get(namespace)?.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.objects.values().flat_map(BTreeMap::values)
    }

    pub(crate) fn namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<Slot>> {
        self.objects
            .get(namespace)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub(crate) fn count_namespace(&self, namespace: &str) -> usize {
        self.objects.get(namespace).map_or(0, BTreeMap::len)
    }

    pub(crate) fn has_index(&self, name: &str) -> bool {
        self.indexes.iter().any(|index| index.name == name)
    }

    fn index(&self, name: &str) -> &Index {
        let found = self.indexes.iter().find(|index| index.name == name);
        found.unwrap_or_else(|| panic!("index {name} is not registered"))
    }

    pub(crate) fn index_keys(&self, index: &str) -> Vec<String> {
        let mut keys: Vec<_> = self.index(index).entries.keys().cloned().collect();
        keys.sort_unstable();
        keys
    }

    pub(crate) fn by_index(
        &self,
        index: &str,
        key: &str,
    ) -> impl ExactSizeIterator<Item = &Arc<Slot>> + use<'_> {
        self.index(index)
            .entries
            .get(key)
            .map(BTreeSet::iter)
            .unwrap_or_default()
            .map(|it| &it.0)
    }

    /// Reads the `slots` of a cache lookup one by one, and counts those that are visited. The count helps to decide
    /// whether the current reconcile is slow, and updates the cache's statistic of its largest lookup.
    pub(crate) fn counted<'a>(
        &'a self,
        slots: impl Iterator<Item = &'a Arc<Slot>>,
    ) -> impl Iterator<Item = Arc<dyn AnyObject>> {
        let reader = self.reader();
        slots.zip(1..).map(move |(slot, count)| {
            self.note_lookup(count);
            self.read_counted(reader, slot)
        })
    }

    /// Counts the `objects` of a finished lookup, like [`Store::counted`].
    fn count_lookup(&self, objects: &[Arc<dyn AnyObject>]) {
        self.note_lookup(objects.len());
        for object in objects {
            reads::add(self.is_large(object));
        }
    }

    fn note_lookup(&self, count: usize) {
        if count > self.largest_lookup.load(Ordering::Relaxed) {
            self.largest_lookup.fetch_max(count, Ordering::Relaxed);
        }
    }

    fn read_counted(&self, reader: Reader<'_>, slot: &Arc<Slot>) -> Arc<dyn AnyObject> {
        let object = reader.read(slot);
        reads::add(self.is_large(&object));
        object
    }

    fn is_large(&self, object: &Arc<dyn AnyObject>) -> bool {
        self.large.contains_key(&address(object))
    }

    /// Whether the object's JSON exceeded `reads::SMALL_BYTES` before or after this change, regardless of later changes
    /// of the object.
    pub(crate) fn is_large_change(&self, change: &AnyChange) -> bool {
        match change {
            Change::Added(object) | Change::Deleted(object) => self.is_large(object),
            Change::Updated { old, new } => self.is_large(old) || self.is_large(new),
        }
    }

    fn share(&mut self, object: Decoded) -> Arc<dyn AnyObject> {
        let is_large = object.bytes > reads::SMALL_BYTES;
        let object = object.share();
        if is_large {
            if self.large.len() >= 2 * self.large_kept {
                self.large.retain(|_, it| it.strong_count() > 0);
                self.large_kept = self.large.len();
            }
            self.large.insert(address(&object), Arc::downgrade(&object));
        }
        object
    }

    pub(crate) fn take_largest_lookup(&self) -> usize {
        self.largest_lookup.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn set_count(&mut self, count: usize) {
        self.count = count;
        if let Some(compression) = &self.compression {
            compression.objects.store(count, Ordering::Relaxed);
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Records that the cache has all changes up to `revision`.
    pub(crate) fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// Records that the cached objects are a complete list at `revision`. That revision can be lower than before if the
    /// API server's store was restored.
    pub(crate) fn listed_at(&mut self, revision: Revision) {
        self.revision = revision;
    }

    pub(crate) fn subscribe(&mut self) -> Subscription {
        let current = self.iter().cloned().collect();
        self.subscribers.add(current, self.compression.clone())
    }

    /// Inserts or replaces `object`. A changed uid is reported as a delete followed by an add.
    pub(crate) fn put(&mut self, mut object: Decoded) -> Delivery {
        object.get_mut().object_meta_mut().managed_fields = None;
        if let Some(strip) = &self.strip {
            strip(object.get_mut());
        }
        let object = self.share(object);
        self.advance(Revision::of(object.object_meta()));
        let (old, new) = self.insert(object);
        for index in &mut self.indexes {
            index.replace(old.as_ref(), Some(&new));
        }
        let object = new.object;
        let Some(Version { object: old, .. }) = old else {
            self.set_count(self.count + 1);
            return self.subscribers.delivery(vec![Change::Added(object)]);
        };
        let changes = if old.object_meta().uid == object.object_meta().uid {
            // A relist repeats unchanged objects; do not notify subscribers of those.
            if old.object_meta().resource_version.is_some()
                && old.object_meta().resource_version == object.object_meta().resource_version
            {
                return Delivery::nothing();
            }
            vec![Change::Updated { old, new: object }]
        } else {
            vec![Change::Deleted(old), Change::Added(object)]
        };
        self.subscribers.delivery(changes)
    }

    /// Puts `object` into the map of objects. Returns the version that it replaces, and its own.
    fn insert(&mut self, object: Arc<dyn AnyObject>) -> (Option<Version>, Version) {
        let name = object.name();
        let known = self.objects.get_key_value(&*name.namespace);
        let namespace = known.map_or_else(|| name.namespace.into(), |it| Arc::clone(it.0));
        let objects = self.objects.entry(Arc::clone(&namespace)).or_default();
        let known = objects.get(&*name.name);
        let name = known.map_or_else(|| name.name.into(), |slot| Arc::clone(&slot.name));
        let slot = Slot::new(namespace, Arc::clone(&name), Arc::clone(&object));
        let old = objects.insert(name, Arc::clone(&slot));
        let reader = self.reader();
        // A large object stays decoded, because it is known by its address.
        if !self.is_large(&object) {
            reader.allow_compression(&slot);
        }
        let old = old.map(|old| Version::of(old, reader));
        (old, Version { slot, object })
    }

    /// Removes an object. `last` is its final state, if the server sent one.
    pub(crate) fn remove(
        &mut self,
        namespace: &str,
        name: &str,
        last: Option<Decoded>,
    ) -> Delivery {
        if let Some(last) = &last {
            self.advance(Revision::of(last.get().object_meta()));
        }
        let Some(cached) = self
            .objects
            .get_mut(namespace)
            .and_then(|objects| objects.remove(name))
        else {
            return Delivery::nothing();
        };
        if self.objects.get(namespace).is_some_and(BTreeMap::is_empty) {
            self.objects.remove(namespace);
        }
        self.set_count(self.count - 1);
        let cached = Version::of(cached, self.reader());
        for index in &mut self.indexes {
            index.replace(Some(&cached), None);
        }
        let cached = cached.object;
        let gone = match last {
            Some(mut last) if last.get().object_meta().uid == cached.object_meta().uid => {
                last.get_mut().object_meta_mut().managed_fields = None;
                self.share(last)
            }
            _ => cached,
        };
        self.subscribers.delivery(vec![Change::Deleted(gone)])
    }

    /// Removes all objects that a relist did not include.
    pub(crate) fn retain(&mut self, named: &HashSet<ObjectName>) -> Vec<Delivery> {
        let gone: Vec<ObjectName> = self
            .iter()
            .map(|slot| ObjectName::new(&*slot.namespace, &*slot.name))
            .filter(|name| !named.contains(name))
            .collect();
        gone.iter()
            .map(|name| self.remove(&name.namespace, &name.name, None))
            .collect()
    }
}

fn address(object: &Arc<dyn AnyObject>) -> usize {
    Arc::as_ptr(object).cast::<()>().addr()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[tokio::test]
    async fn a_change_is_large_although_its_object_has_shrunk_or_is_gone() {
        let version = |bytes| {
            let mut object = Decoded::new(ConfigMap::default());
            object.bytes = bytes;
            object
        };
        let mut store = Store::new(Vec::new(), None, None);
        let large = reads::SMALL_BYTES + 1;
        let mut changes = store.subscribe();
        for bytes in [large, 0, 0] {
            store.put(version(bytes)).deliver().await;
        }
        store.remove("", "", Some(version(large))).deliver().await;
        for expected in [true, true, false, true] {
            let change = changes.next().await.unwrap();
            assert_eq!(store.is_large_change(&change), expected);
        }
        store.put(version(large)).deliver().await;
        assert_eq!(store.large.len(), 1);
    }

    #[test]
    fn large_versions_are_pruned_when_their_number_has_doubled() {
        let mut store = Store::new(Vec::new(), None, None);
        let share = |store: &mut Store| {
            let mut object = Decoded::new(ConfigMap::default());
            object.bytes = reads::SMALL_BYTES + 1;
            store.share(object)
        };
        let held = Vec::from_iter((0..5).map(|_| share(&mut store)));
        drop(held);
        for expected in [6, 7, 8, 1] {
            share(&mut store);
            assert_eq!(store.large.len(), expected);
        }
    }
}
