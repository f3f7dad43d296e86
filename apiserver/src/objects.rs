//! The interface through which modules read and write API objects without depending on the registry.
//!
//! Access control, flow control, streaming and bootstrap use it. Invariant: `follow` may repeat changes but never
//! misses one.

#[cfg(test)]
pub(crate) mod fake;

use async_trait::async_trait;
use corten_api::references::Referent;
use corten_api::status::Status;
use corten_json::{Document, Value};
use tokio::sync::mpsc;

/// A resource by group and plural name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Resource {
    /// Empty for the core group.
    pub group: &'static str,
    /// Plural name.
    pub name: &'static str,
}

impl Resource {
    /// A resource of the core group.
    pub const fn core(name: &'static str) -> Self {
        Self { group: "", name }
    }

    /// A resource of RBAC.
    pub const fn rbac(name: &'static str) -> Self {
        Self {
            group: "rbac.authorization.k8s.io",
            name,
        }
    }
}

/// An event from [`Objects::follow`].
#[derive(Debug, Clone)]
pub enum Change {
    /// The complete current state, which replaces the previous one.
    Reset(Listed),
    /// A new or changed object.
    Set(Value),
    /// A deleted object.
    Removed {
        /// Empty for cluster-wide objects.
        namespace: String,
        /// The object's name.
        name: String,
    },
}

/// All objects of a resource, as the cache's JSON. Their trees all at once would take several times as much.
#[derive(Debug, Clone, Default)]
pub struct Listed(pub(crate) Vec<Document>);

impl Listed {
    /// Parses one object after the other.
    pub fn iter(&self) -> impl Iterator<Item = Value> {
        self.0.iter().map(Document::value)
    }
}

#[cfg(test)]
impl FromIterator<Value> for Listed {
    fn from_iter<I: IntoIterator<Item = Value>>(all: I) -> Self {
        Self(all.into_iter().map(|it| Document::of(&it)).collect())
    }
}

/// Capacity of a change channel; the sender waits when it is full.
pub const FOLLOW_QUEUE: usize = 64;

/// The pods of each node. An answer is never older than what a watcher of pods has been sent, so a node may at once read
/// what a new pod needs.
pub trait BoundPods: Send + Sync {
    /// Whether the pod exists and is bound to the node.
    fn is_bound(&self, node: &str, namespace: &str, name: &str) -> bool;
    /// Whether a pod of the node refers to the object. At most the node's pods in that namespace are visited.
    fn refer_to(&self, node: &str, referent: Referent, namespace: &str, name: &str) -> bool;
}

/// Access to API objects with the server's own identity.
#[async_trait]
pub trait Objects: Send + Sync + 'static {
    /// One object from the cache, `None` when there is none.
    async fn get(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status>;
    /// A consistent read, which reflects every write acknowledged before the call.
    async fn latest(
        &self,
        resource: Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status>;
    /// Creates an object.
    async fn create(
        &self,
        resource: Resource,
        namespace: &str,
        object: Value,
    ) -> Result<Value, Status>;
    /// Updates an object; its resourceVersion is checked.
    async fn update(
        &self,
        resource: Resource,
        namespace: &str,
        object: Value,
    ) -> Result<Value, Status>;
    /// Updates an object's status and nothing else of it; its resourceVersion is checked.
    async fn update_status(
        &self,
        resource: Resource,
        namespace: &str,
        object: Value,
    ) -> Result<Value, Status>;
    /// Sends the current state and then every change into the queue, until its reader is gone.
    async fn follow(&self, resource: Resource, into: mpsc::Sender<Change>);
}
