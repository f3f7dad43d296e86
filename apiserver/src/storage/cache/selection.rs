//! The filter of a list or watch: namespace, label selector, field selector and shard.
//!
//! Selectors are parsed in `corten_api::selector`, not here. Invariant: a selection is decided from the index of a
//! cached item. Only a selector on one of the rarely used fields of an Event reads the JSON.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use corten_api::selector::{FieldSelector, LabelSelector, ShardSelector};

use super::Item;

/// The objects that a list or watch selects, given by a namespace, a label selector, a field selector and a shard. The
/// default selects everything.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The namespace to select. `None` means all namespaces, or a cluster-scoped kind.
    pub namespace: Option<String>,
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    /// The shard to select. `None` means all shards.
    pub shard: Option<Arc<ShardSelector>>,
}

/// The group of objects under which a watcher is indexed, so that an event need only be offered to watchers that may
/// want it. It is the narrowest of one object, one node's pods, one namespace or all objects that covers the watcher's
/// selection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Scope {
    All,
    Namespace(Box<str>),
    /// One object by its key.
    Key(Box<str>),
    /// The pods that are bound to the named node. Without this scope, every pod event would have to be checked against
    /// the watcher of every node agent.
    Node(Box<str>),
}

/// The name of the node that a pod is bound to. `None` for an unscheduled pod and for other kinds.
pub(super) fn node_of(item: &Arc<Item>) -> Option<&str> {
    item.field(FieldSelector::NODE)
        .filter(|node| !node.is_empty())
}

impl Selection {
    /// Whether an item is selected.
    pub fn matches(&self, item: &Item) -> bool {
        if let Some(namespace) = &self.namespace
            && namespace != item.namespace()
        {
            return false;
        }
        if let Some(shard) = &self.shard
            && !shard.matches(item.uid(), item.namespace())
        {
            return false;
        }
        self.labels.matches(item) && item.has_fields(&self.fields)
    }

    /// Whether there is a label, field or shard selector, as opposed to selecting by namespace alone.
    pub fn has_selectors(&self) -> bool {
        !self.labels.is_everything() || !self.fields.is_everything() || self.shard.is_some()
    }

    /// The `metadata.name` that the field selector requires, or `None` if it requires no particular name.
    fn pinned_name(&self) -> Option<&str> {
        self.fields.required_value("metadata.name")
    }

    pub(super) fn scope(&self, namespaced: bool) -> Scope {
        let namespace = self
            .namespace
            .as_deref()
            .or_else(|| self.fields.required_value("metadata.namespace"));
        match (self.pinned_name(), namespace) {
            (Some(name), Some(namespace)) if namespaced => {
                return Scope::Key(format!("{namespace}/{name}").into());
            }
            (Some(name), _) if !namespaced => return Scope::Key(name.into()),
            _ => {}
        }
        if let Some(node) = self.fields.required_node() {
            return Scope::Node(node.into());
        }
        namespace.map_or(Scope::All, |namespace| Scope::Namespace(namespace.into()))
    }
}

/// A Bloom filter of scopes. With it, a watch that resumes skips most events of other scopes without reading their objects.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScopeFilter(u64);

impl ScopeFilter {
    /// The filter of all scopes whose watchers may select one of `items`.
    pub(super) fn of<'a>(items: impl Iterator<Item = &'a Arc<Item>>) -> Self {
        let names = items.flat_map(|item| {
            [&*item.key, item.namespace()]
                .into_iter()
                .chain(node_of(item))
        });
        Self(names.fold(0, |bits, name| bits | bit_of(name)))
    }

    /// A function that says whether a filter may have `scope`.
    pub(super) fn test_for(scope: &Scope) -> impl Fn(Self) -> bool + use<> {
        let bits = match scope {
            Scope::All => u64::MAX,
            Scope::Namespace(name) | Scope::Key(name) | Scope::Node(name) => bit_of(name),
        };
        move |filter| filter.0 & bits != 0
    }
}

fn bit_of(name: &str) -> u64 {
    1 << (BuildHasherDefault::<DefaultHasher>::new().hash_one(name) % u64::from(u64::BITS))
}

/// The scopes whose watchers may select this item: all objects, the item's key, its namespace and its node.
pub(super) fn scopes_of(item: &Item) -> impl Iterator<Item = Scope> + '_ {
    let namespace =
        (!item.namespace().is_empty()).then(|| Scope::Namespace(item.namespace().into()));
    let node = item
        .field(FieldSelector::NODE)
        .filter(|node| !node.is_empty())
        .map(|node| Scope::Node(node.into()));
    [Scope::All, Scope::Key((*item.key).into())]
        .into_iter()
        .chain(namespace)
        .chain(node)
}
