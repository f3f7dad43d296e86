//! Read-your-writes for controllers: tracks each key's writes until they reach the caches. Invariant: once `settled`
//! returns true, every watched cache holds the writes of the key's earlier reconciles.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};

use crate::cache::Cache;
use crate::object::{Cached, ObjectName, Revision, Target};
use crate::queue::Key;

/// How long a write may take to show before its cache is refreshed. One that the cache does not select never shows.
const REFRESH_AFTER: Duration = Duration::from_secs(1);

/// A write that a cache must show before its key is planned again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// The object is stored at this revision.
    At {
        collection: Target,
        revision: Revision,
    },
    /// The object is deleted or terminating.
    Gone {
        collection: Target,
        name: ObjectName,
        uid: Option<String>,
    },
    /// The call failed in a way that does not say whether it took effect.
    Unknown { collection: Target },
}

impl Written {
    fn collection(&self) -> &Target {
        match self {
            Self::At { collection, .. }
            | Self::Gone { collection, .. }
            | Self::Unknown { collection } => collection,
        }
    }
}

/// A cache whose kind can be waited for.
pub(super) struct Watched {
    collection: Target,
    shows: Box<dyn Fn(Written, Duration) -> BoxFuture<'static, bool> + Send + Sync>,
}

impl Watched {
    pub(super) fn new<T: Cached>(cache: &Cache<T>) -> Self {
        let cache = cache.clone();
        let collection = cache.target().clone();
        let shows = move |written: Written, limit: Duration| -> BoxFuture<'static, bool> {
            let cache = cache.clone();
            Box::pin(async move {
                let shown = match written {
                    Written::At { revision, .. } => {
                        cache.wait_revision(revision, REFRESH_AFTER).await
                    }
                    Written::Gone { name, uid, .. } => {
                        let gone = |cache: &Cache<T>| is_gone(cache, &name, uid.as_deref());
                        cache.wait_until(REFRESH_AFTER, gone).await
                    }
                    Written::Unknown { .. } => false,
                };
                shown || cache.refresh(limit).await
            })
        };
        Self {
            collection,
            shows: Box::new(shows),
        }
    }
}

fn is_gone<T: Cached>(cache: &Cache<T>, name: &ObjectName, uid: Option<&str>) -> bool {
    let Some(held) = cache.get_named(name) else {
        return true;
    };
    let meta = held.meta();
    meta.deletion_timestamp.is_some() || uid.is_some_and(|uid| meta.uid.as_deref() != Some(uid))
}

/// The writes not yet seen, by key.
pub(super) struct OwnWrites<K> {
    watched: RwLock<Vec<Arc<Watched>>>,
    pending: Mutex<HashMap<K, Vec<Written>>>,
}

impl<K> Default for OwnWrites<K> {
    fn default() -> Self {
        Self {
            watched: RwLock::default(),
            pending: Mutex::new(HashMap::new()),
        }
    }
}

impl<K: Key> OwnWrites<K> {
    pub(super) fn watch(&self, watched: Watched) {
        self.watched.write().push(Arc::new(watched));
    }

    /// Remembers writes of a key, of watched kinds only.
    pub(super) fn add(&self, key: &K, written: Vec<Written>) {
        let watched = self.watched.read();
        let relevant: Vec<Written> = written
            .into_iter()
            .filter(|write| {
                watched
                    .iter()
                    .any(|cache| &cache.collection == write.collection())
            })
            .collect();
        if !relevant.is_empty() {
            self.pending
                .lock()
                .entry(key.clone())
                .or_default()
                .extend(relevant);
        }
    }

    /// Waits until all caches hold the key's writes; returns false if that takes longer than about `limit`. The writes
    /// are then kept for the next call.
    pub(super) async fn settled(&self, key: &K, limit: Duration) -> bool {
        let Some(pending) = self.pending.lock().remove(key) else {
            return true;
        };
        let watched: Vec<_> = self.watched.read().clone();
        let waits = pending.iter().flat_map(|write| {
            watched
                .iter()
                .filter(|cache| &cache.collection == write.collection())
                .map(|cache| (cache.shows)(write.clone(), limit))
                .collect::<Vec<_>>()
        });
        let waits: Vec<_> = waits.collect();
        let settled = !futures::future::join_all(waits).await.contains(&false);
        if !settled {
            self.add(key, pending);
        }
        settled
    }
}
