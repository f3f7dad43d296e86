//! The objects and their indexes, without any IO. Invariant: after every method, each index holds exactly what its
//! function says of the objects held.

pub(crate) mod changes;
pub(crate) mod progress;
pub(crate) mod started;
pub(crate) mod untyped;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::object::{ObjectName, Revision};
use changes::{Change, Delivery, Subscribers, Subscription};
use untyped::{AnyObject, Decoded, IndexFn, StripFn};

struct Index {
    name: &'static str,
    keys: IndexFn,
    entries: HashMap<String, BTreeMap<ObjectName, Arc<dyn AnyObject>>>,
}

impl Index {
    fn insert(&mut self, object: &Arc<dyn AnyObject>) {
        for key in (self.keys)(&**object) {
            self.entries
                .entry(key)
                .or_default()
                .insert(object.name(), Arc::clone(object));
        }
    }

    fn remove(&mut self, object: &dyn AnyObject) {
        let name = object.name();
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
pub(crate) struct Store {
    /// Namespace, then name: lookups need no allocation, and lists are ordered.
    objects: BTreeMap<String, BTreeMap<String, Arc<dyn AnyObject>>>,
    count: usize,
    indexes: Vec<Index>,
    strip: Option<StripFn>,
    revision: Revision,
    subscribers: Subscribers,
}

impl Store {
    pub(crate) fn new(indexes: Vec<(&'static str, IndexFn)>, strip: Option<StripFn>) -> Self {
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

    pub(crate) fn add_index(&mut self, name: &'static str, keys: IndexFn) {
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

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<&Arc<dyn AnyObject>> {
        self.objects.get(namespace)?.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<dyn AnyObject>> {
        self.objects.values().flat_map(BTreeMap::values)
    }

    pub(crate) fn namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<dyn AnyObject>> {
        self.objects
            .get(namespace)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub(crate) fn by_index(&self, index: &'static str, key: &str) -> Vec<Arc<dyn AnyObject>> {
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

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Nothing up to `revision` is missing.
    pub(crate) fn advance(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    /// The objects are a complete list at `revision`, which is lower than before if the store was restored.
    pub(crate) fn listed_at(&mut self, revision: Revision) {
        self.revision = revision;
    }

    pub(crate) fn subscribe(&mut self) -> Subscription {
        let current = self.iter().cloned().collect();
        self.subscribers.add(current)
    }

    /// Inserts or replaces `object`. A changed uid is reported as a delete followed by an add.
    pub(crate) fn put(&mut self, mut object: Decoded) -> Delivery {
        object.get_mut().object_meta_mut().managed_fields = None;
        if let Some(strip) = &self.strip {
            strip(object.get_mut());
        }
        let object = object.share();
        let name = object.name();
        self.advance(Revision::of(object.object_meta()));
        let old = self
            .objects
            .entry(name.namespace)
            .or_default()
            .insert(name.name, Arc::clone(&object));
        for index in &mut self.indexes {
            if let Some(old) = &old {
                index.remove(&**old);
            }
            index.insert(&object);
        }
        let Some(old) = old else {
            self.count += 1;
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
        self.count -= 1;
        for index in &mut self.indexes {
            index.remove(&*cached);
        }
        let gone = match last {
            Some(mut last) if last.get().object_meta().uid == cached.object_meta().uid => {
                last.get_mut().object_meta_mut().managed_fields = None;
                last.share()
            }
            _ => cached,
        };
        self.subscribers.delivery(vec![Change::Deleted(gone)])
    }

    /// Removes all objects that a relist did not include.
    pub(crate) fn retain(&mut self, named: &HashSet<ObjectName>) -> Vec<Delivery> {
        let gone: Vec<ObjectName> = self
            .iter()
            .map(|object| object.name())
            .filter(|name| !named.contains(name))
            .collect();
        gone.iter()
            .map(|name| self.remove(&name.namespace, &name.name, None))
            .collect()
    }
}
