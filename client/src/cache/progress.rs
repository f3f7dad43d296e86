//! How far a cache has come, and requests that it catch up with the server.
//!
//! The first bookmark of a watch is at least as new as every write that was acknowledged before the watch was opened. So a
//! refresh reopens the watch from the cache's revision, and costs no list. Invariant: a request is served only by a watch
//! that was opened after it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::client::ListOptions;
use crate::object::{ObjectName, Revision, Target};

/// The latest values, for waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) synced: bool,
    pub(super) revision: Revision,
    /// The number of the last refresh request that was served.
    pub(super) refreshed: u64,
    /// Whether the watch has ended for good.
    pub(super) stopped: bool,
}

/// The part of a cache that does not depend on its objects' type.
#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) target: Target,
    pub(super) progress: watch::Sender<Progress>,
    /// The number of the last refresh request.
    pub(super) requested: watch::Sender<u64>,
}

impl Tracker {
    pub(super) fn new(target: Target) -> Arc<Self> {
        Arc::new(Self {
            target,
            progress: watch::Sender::default(),
            requested: watch::Sender::default(),
        })
    }

    /// Requests a refresh at once. The future yields true when it is served, and false if the cache stops first.
    pub(crate) fn refresh(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut number = 0;
        self.requested.send_modify(|requested| {
            *requested += 1;
            number = *requested;
        });
        let mut progress = self.progress.subscribe();
        async move {
            let ended = progress.wait_for(|now| now.refreshed >= number || now.stopped);
            ended.await.is_ok_and(|now| now.refreshed >= number)
        }
    }

    /// Whether the resource is built in. Others depend on a webhook or another server, which may be down for long.
    pub(crate) fn is_built_in(&self) -> bool {
        let Target {
            group, resource, ..
        } = &self.target;
        corten_api::kinds::registry()
            .preferred(group, resource)
            .is_some()
    }
}

/// What one cache holds, whatever the type of its objects.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The collection.
    pub target: Target,
    /// The part of it that is cached.
    pub select: ListOptions,
    /// The resourceVersion of each object.
    pub objects: BTreeMap<ObjectName, Revision>,
}

/// A cache, without the type of its objects.
pub(super) trait AnyCache: Send + Sync {
    fn tracker(&self) -> &Tracker;
    fn contents(&self) -> Contents;
}

/// The caches of one client.
#[derive(Debug, Default)]
pub(crate) struct Started(Mutex<Vec<Weak<dyn AnyCache>>>);

impl Started {
    pub(super) fn add(&self, cache: Weak<dyn AnyCache>) {
        let mut all = self.0.lock();
        all.retain(|known| known.strong_count() > 0);
        all.push(cache);
    }

    fn all(&self) -> Vec<Arc<dyn AnyCache>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn contents(&self) -> Vec<Contents> {
        let all = self.all();
        let watching = all
            .iter()
            .filter(|it| !it.tracker().progress.borrow().stopped);
        watching.map(|it| it.contents()).collect()
    }

    /// Refreshes all caches, and waits for those of built-in resources. One that is not synced holds nothing stale.
    pub(crate) async fn refresh(&self) {
        let all = self.all();
        let trackers = all.iter().map(|cache| cache.tracker());
        let mut waits = Vec::new();
        for tracker in trackers.filter(|it| it.progress.borrow().synced) {
            let served = tracker.refresh();
            if tracker.is_built_in() {
                waits.push(served);
            }
        }
        futures::future::join_all(waits).await;
    }
}
