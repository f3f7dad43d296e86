//! How far a cache has come, and requests that it catch up with the server.
//!
//! The first bookmark of a watch is at least as new as every write that was acknowledged before the watch was opened. So a
//! refresh reopens the watch from the cache's revision, and costs no list. Invariant: a request is served only by a watch
//! that was opened after it.

use tokio::sync::watch;

use crate::object::{Revision, Target};

/// The latest values, for waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) synced: bool,
    pub(crate) revision: Revision,
    /// The number of the last refresh request that was served.
    pub(crate) refreshed: u64,
    /// How many relists after a 410 have begun.
    pub(crate) relists: u64,
    /// Whether the watch has ended for good.
    pub(crate) stopped: bool,
}

/// The progress of one cache, and the requests to refresh it.
#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) target: Target,
    pub(crate) progress: watch::Sender<Progress>,
    /// The number of the last refresh request.
    pub(crate) requested: watch::Sender<u64>,
}

impl Tracker {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            progress: watch::Sender::default(),
            requested: watch::Sender::default(),
        }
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
