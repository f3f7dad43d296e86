//! The ownership graph, as a read-only view of the metadata caches.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use corten_api::kinds::{self, ResourceDescriptor};
use corten_client::cache::{Caches, Change, MetaCache};
use corten_client::{ObjectName, PartialObject, Revision, Target};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

/// Index of objects by the uids of their owners.
pub const BY_OWNER: &str = "owner";

/// Identifies an object in the graph.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    /// An index into [`Graph::kinds`].
    pub kind: usize,
    /// The object's name.
    pub name: ObjectName,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.name)
    }
}

/// The collected kinds, each with its metadata cache.
#[derive(Clone)]
pub struct Graph {
    /// The kinds.
    pub kinds: Arc<Vec<(&'static ResourceDescriptor, MetaCache)>>,
}

/// The keys of [`BY_OWNER`].
pub fn owners_of(object: &PartialObject) -> Vec<String> {
    object
        .metadata
        .owner_references
        .iter()
        .flatten()
        .map(|owner| owner.uid.clone())
        .collect()
}

impl Graph {
    /// The graph over the shared metadata caches of all collected kinds.
    pub fn new(caches: &Caches) -> Self {
        let kinds = Self::collected().map(|kind| {
            let target = Target::resource(kind.group, kind.version, kind.resource);
            (
                kind,
                caches.metadata(&target).with_index(BY_OWNER, owners_of),
            )
        });
        Self {
            kinds: Arc::new(kinds.collect()),
        }
    }

    /// All stored kinds that can be deleted, except Events, which have no owners and expire by TTL.
    pub fn collected() -> impl Iterator<Item = &'static ResourceDescriptor> {
        let stored = kinds::registry().stored();
        stored.filter(|kind| {
            kind.has_verb("delete") && kind.has_verb("watch") && kind.kind != "Event"
        })
    }

    /// The object, as cached.
    pub(super) fn get(&self, node: &Node) -> Option<Arc<PartialObject>> {
        self.kinds.get(node.kind)?.1.get_named(&node.name)
    }

    /// The object's request target.
    pub(super) fn target(&self, node: &Node) -> Target {
        self.kinds[node.kind]
            .1
            .target()
            .clone()
            .in_namespace(&node.name.namespace)
            .named(&node.name.name)
    }

    /// All objects that name this one as an owner.
    pub(super) fn dependents(&self, owner: &PartialObject) -> Vec<(Node, Arc<PartialObject>)> {
        let Some(uid) = owner.metadata.uid.as_deref() else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for (kind, (_, cache)) in self.kinds.iter().enumerate() {
            let objects = cache.by_index(BY_OWNER, uid);
            found.extend(objects.into_iter().map(|object| {
                (
                    Node {
                        kind,
                        name: ObjectName::of(&*object),
                    },
                    object,
                )
            }));
        }
        found
    }

    /// Resolves an owner reference; `None` for an unknown kind or a reference outside the dependent's scope.
    pub(super) fn owner(&self, dependent: &Node, reference: &OwnerReference) -> Option<Node> {
        let kind = self.kind_of(reference)?;
        let namespace = match (
            self.kinds[kind].0.namespaced,
            dependent.name.namespace.as_str(),
        ) {
            (true, "") => return None, // a namespaced object cannot own a cluster-scoped one
            (true, namespace) => namespace,
            (false, _) => "",
        };
        Some(Node {
            kind,
            name: ObjectName::new(namespace, reference.name.clone()),
        })
    }

    /// Whether a reference names an object that is there, but in a namespace that the dependent is not in.
    pub(super) fn is_elsewhere(&self, dependent: &Node, reference: &OwnerReference) -> bool {
        let own = dependent.name.namespace.as_str();
        let Some(cache) = self.kind_of(reference).map(|kind| &self.kinds[kind]) else {
            return false;
        };
        let is_owner = |namespace: &str| {
            let found = cache.1.get(namespace, &reference.name);
            found.is_some_and(|found| found.metadata.uid.as_ref() == Some(&reference.uid))
        };
        if !cache.0.namespaced || is_owner(own) {
            return false;
        }
        let is_namespace =
            |kind: &&ResourceDescriptor| (kind.group, kind.kind) == ("", "Namespace");
        let mut namespaces = self.kinds.iter().filter(|(kind, _)| is_namespace(kind));
        let namespaces = namespaces.next().map(|(_, cache)| cache.list());
        let names = namespaces.iter().flatten();
        names
            .filter_map(|namespace| namespace.metadata.name.as_deref())
            .any(is_owner)
    }

    /// The object reference for an event.
    pub(super) fn reference(&self, node: &Node, meta: &ObjectMeta) -> ObjectReference {
        let kind = self.kinds[node.kind].0;
        let version = match kind.group {
            "" => kind.version.to_owned(),
            group => format!("{group}/{}", kind.version),
        };
        ObjectReference {
            api_version: Some(version),
            kind: Some(kind.kind.to_owned()),
            namespace: meta.namespace.clone(),
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            ..ObjectReference::default()
        }
    }

    /// The index of a reference's kind; `None` if it is unknown.
    fn kind_of(&self, reference: &OwnerReference) -> Option<usize> {
        let version = reference.api_version.split_once('/');
        let group = version.map_or("", |(group, _)| group);
        let mut kinds = self.kinds.iter();
        kinds.position(|(kind, _)| kind.group == group && kind.kind == reference.kind)
    }

    /// The graph node of an object that has `apiVersion` and `kind` set.
    pub(super) fn node_of(&self, object: &PartialObject) -> Option<Node> {
        let name = ObjectName::of(object);
        let uid = &object.metadata.uid;
        let holds = |cache: &MetaCache| {
            cache
                .get_named(&name)
                .is_some_and(|held| held.metadata.uid == *uid)
        };
        let kind = self.kinds.iter().position(|(_, cache)| holds(cache))?;
        Some(Node { kind, name })
    }

    /// Gives caches a moment to show what was written before this object's last change.
    pub(super) async fn catch_up(&self, meta: &ObjectMeta, limit: Duration) {
        let revision = Revision::of(meta);
        let waits = self
            .kinds
            .iter()
            .map(|(_, cache)| cache.wait_revision(revision, limit));
        futures::future::join_all(waits).await;
    }

    /// The objects to enqueue after a change in the cache with index `kind`.
    pub fn affected_keys(&self, kind: usize, change: &Change<PartialObject>) -> Vec<Node> {
        let object = change.object();
        let meta = &object.metadata;
        let node = Node {
            kind,
            name: ObjectName::of(&**object),
        };
        let mut affected_keys = Vec::new();
        let gone = matches!(change, Change::Deleted(_));
        let going = meta.deletion_timestamp.is_some();
        let waits = going && super::has(meta, super::FOREGROUND);
        if gone || waits {
            // Its dependents may have lost their last owner, or must be deleted first in a foreground deletion.
            affected_keys.extend(
                self.dependents(object)
                    .into_iter()
                    .map(|(dependent, _)| dependent),
            );
        }
        // Terminating owners may be blocked on this object.
        let references = [Some(object), change.old()].into_iter().flatten();
        for reference in
            references.flat_map(|object| object.metadata.owner_references.iter().flatten())
        {
            let owner = self
                .owner(&node, reference)
                .filter(|owner| !affected_keys.contains(owner));
            let waiting = |owner: &Node| {
                self.get(owner)
                    .is_some_and(|o| o.metadata.deletion_timestamp.is_some())
            };
            affected_keys.extend(owner.filter(waiting));
        }
        let held = meta
            .owner_references
            .as_ref()
            .is_some_and(|owners| !owners.is_empty());
        if !gone && (held || going) {
            affected_keys.push(node);
        }
        affected_keys
    }
}
