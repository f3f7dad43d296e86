//! The watches of the pods that a node's policies name as peers.
//!
//! Rules without a peer would cut its open connections, so they wait until a new watch is listed. Invariant: once there
//! are rules, no watch holds them up for longer than [`LIST_WAIT`], so one tenant cannot delay another's revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::cache::Cache;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::PodInfo;
use super::relevant::{Relevant, Selection};
use super::sources::follow_if;

/// After this, rules are made without the peers that are still missing.
const LIST_WAIT: Duration = Duration::from_secs(2);

pub(super) struct Peers {
    dirty: Arc<Notify>,
    shutdown: Shutdown,
    /// It decides which changes notify `dirty`.
    relevant: watch::Sender<Option<Arc<Relevant>>>,
    watches: BTreeMap<Selection, Watched>,
    /// The last selections that were all listed. They stay watched until the next ones are.
    listed: Option<BTreeSet<Selection>>,
    deadline: Option<Instant>,
}

struct Watched {
    pods: Cache<PodInfo>,
    stop: Shutdown,
}

impl Peers {
    /// `dirty` is notified whenever [`Peers::watch`] should be called again.
    pub(super) fn new(dirty: &Arc<Notify>, shutdown: &Shutdown) -> Self {
        Self {
            dirty: Arc::clone(dirty),
            shutdown: shutdown.clone(),
            relevant: watch::Sender::new(None),
            watches: BTreeMap::new(),
            listed: None,
            deadline: None,
        }
    }

    /// Watches the peers of `relevant` from now on. Returns their caches, or `None` if the rules should wait.
    pub(super) fn watch(
        &mut self,
        relevant: &Arc<Relevant>,
        start: impl Fn(&Selection, &Shutdown) -> Cache<PodInfo>,
    ) -> Option<Vec<Cache<PodInfo>>> {
        // Before the peers are read, so that each later change is judged by it.
        self.relevant.send_replace(Some(Arc::clone(relevant)));
        let wanted = relevant.selections();
        for selection in &wanted {
            self.watches.entry(selection.clone()).or_insert_with(|| {
                let (stop, latest) = (self.shutdown.child(), self.relevant.subscribe());
                let pods = start(selection, &stop);
                let matters =
                    move |pod: &PodInfo| latest.borrow().iter().any(|it| it.includes(pod));
                follow_if(&pods, &self.dirty, PodInfo::is_equivalent, matters, &stop);
                Watched { pods, stop }
            });
        }
        let is_listed = wanted.iter().all(|it| self.watches[it].pods.is_synced());
        if is_listed {
            (self.listed, self.deadline) = (Some(wanted.clone()), None);
        }
        let is_kept = |it: &Selection| self.listed.iter().any(|listed| listed.contains(it));
        self.watches
            .retain(|it, _| wanted.contains(it) || is_kept(it));
        (is_listed || (self.listed.is_some() && self.is_overdue()))
            .then(|| self.watches.values().map(|it| it.pods.clone()).collect())
    }

    fn is_overdue(&mut self) -> bool {
        let deadline = self.deadline.get_or_insert_with(|| {
            let (deadline, dirty) = (Instant::now() + LIST_WAIT, Arc::clone(&self.dirty));
            spawn_until("policy-deadline", &self.shutdown, async move {
                sleep_until(deadline).await;
                dirty.notify_one();
            });
            deadline
        });
        Instant::now() >= *deadline
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.stop.trigger();
    }
}
