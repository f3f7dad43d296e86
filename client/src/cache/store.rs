//! The objects and their indexes, without any IO. Invariant: after every method, each index holds exactly what its
//! function says of the objects held.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::IndexFn;
use super::changes::{Change, Changes, Delivery, Subscribers};
use crate::object::{Cached, ObjectName, Revision};

struct Index<T> {
    name: &'static str,
    keys: IndexFn<T>,
    entries: HashMap<String, BTreeMap<ObjectName, Arc<T>>>,
}

impl<T: Cached> Index<T> {
    fn insert(&mut self, object: &Arc<T>) {
        for key in (self.keys)(object) {
            self.entries
                .entry(key)
                .or_default()
                .insert(ObjectName::of(&**object), Arc::clone(object));
        }
    }

    fn remove(&mut self, object: &T) {
        let name = ObjectName::of(object);
        for key in (self.keys)(object) {
            if let Some(entries) = self.entries.get_mut(&key) {
                entries.remove(&name);
                if entries.is_empty() {
                    self.entries.remove(&key);
                }
            }
        }
    }
}

/// The cached objects, indexes and subscribers.
pub(super) struct Store<T> {
    /// Namespace, then name: lookups need no allocation, and lists are ordered.
    objects: BTreeMap<String, BTreeMap<String, Arc<T>>>,
    count: usize,
    indexes: Vec<Index<T>>,
    strip: Option<fn(&mut T)>,
    revision: Revision,
    subscribers: Subscribers<T>,
}

impl<T: Cached> Store<T> {
    pub(super) fn new(indexes: Vec<(&'static str, IndexFn<T>)>, strip: Option<fn(&mut T)>) -> Self {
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
            indexes,
            strip,
            revision: Revision::default(),
            subscribers: Subscribers::default(),
        }
    }

    pub(super) fn add_index(&mut self, name: &'static str, keys: IndexFn<T>) {
        if self.indexes.iter().any(|index| index.name == name) {
            return;
        }
        let mut index = Index {
            name,
            keys,
            entries: HashMap::new(),
        };
        for object in self.iter() {
            index.insert(object);
        }
        self.indexes.push(index);
    }

    pub(super) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<T>> {
        self.objects.get(namespace)?.get(name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<T>> {
        self.objects.values().flat_map(BTreeMap::values)
    }

    pub(super) fn namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<T>> {
        self.objects
            .get(namespace)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub(super) fn by_index(&self, index: &'static str, key: &str) -> Vec<Arc<T>> {
        let index = self
            .indexes
            .iter()
            .find(|candidate| candidate.name == index)
            .unwrap_or_else(|| panic!("index {index} is not registered"));
        index
            .entries
            .get(key)
            .map(|entries| entries.values().cloned().collect())
            .unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Nothing up to `revision` is missing.
    pub(super) fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// The objects are a complete list at `revision`, which is lower than before if the store was restored.
    pub(super) fn listed_at(&mut self, revision: Revision) {
        self.revision = revision;
    }

    pub(super) fn subscribe(&mut self) -> Changes<T> {
        let current = self.iter().cloned().collect();
        self.subscribers.add(current)
    }

    /// Inserts or replaces `object`. A changed uid is reported as a delete followed by an add.
    pub(super) fn put(&mut self, mut object: T) -> Delivery<T> {
        object.meta_mut().managed_fields = None;
        if let Some(strip) = self.strip {
            strip(&mut object);
        }
        let object = Arc::new(object);
        let name = ObjectName::of(&*object);
        self.advance(Revision::of(object.meta()));
        let old = self
            .objects
            .entry(name.namespace)
            .or_default()
            .insert(name.name, Arc::clone(&object));
        for index in &mut self.indexes {
            if let Some(old) = &old {
                index.remove(old);
            }
            index.insert(&object);
        }
        let Some(old) = old else {
            self.count += 1;
            return self.subscribers.delivery(vec![Change::Added(object)]);
        };
        let changes = if old.meta().uid == object.meta().uid {
            // A relist repeats unchanged objects; do not notify subscribers of those.
            if old.meta().resource_version.is_some()
                && old.meta().resource_version == object.meta().resource_version
            {
                return Delivery::nothing();
            }
            vec![Change::Updated { old, new: object }]
        } else {
            vec![Change::Deleted(old), Change::Added(object)]
        };
        self.subscribers.delivery(changes)
    }

    /// Removes an object. `last` is its final state, if the server sent one.
    pub(super) fn remove(&mut self, namespace: &str, name: &str, last: Option<T>) -> Delivery<T> {
        if let Some(last) = &last {
            self.advance(Revision::of(last.meta()));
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
        self.count -= 1;
        for index in &mut self.indexes {
            index.remove(&cached);
        }
        let gone = match last {
            Some(mut last) if last.meta().uid == cached.meta().uid => {
                last.meta_mut().managed_fields = None;
                Arc::new(last)
            }
            _ => cached,
        };
        self.subscribers.delivery(vec![Change::Deleted(gone)])
    }

    /// Removes all objects that a relist did not include.
    pub(super) fn retain(&mut self, named: &HashSet<ObjectName>) -> Vec<Delivery<T>> {
        let gone: Vec<ObjectName> = self
            .iter()
            .map(|object| ObjectName::of(&**object))
            .filter(|name| !named.contains(name))
            .collect();
        gone.iter()
            .map(|name| self.remove(&name.namespace, &name.name, None))
            .collect()
    }
}
