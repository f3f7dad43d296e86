//! Runs the watch hub of `corten_store_core` inside a store member: it locks the hub, wakes watch streams, and reads
//! past events for lagging watchers.
//!
//! Invariant: the lock is never held across a history read or an await.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corten_store_core::hub::{Hub, Output, Refused, Request, SubscriberId};
use corten_store_core::{Changes, Error, Revision, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::offload::offload;

/// The bytes that the watchers of one watch stream of the store may hold while the member is short of memory.
///
/// Beyond this limit, the member may end the stream with `Unavailable`, and the client resumes its watches.
const SHORT_STREAM_BYTES_MAX: usize = 1 << 20;

/// All watches of a member.
pub struct Watches {
    store: Store,
    state: Mutex<State>,
    /// Wakes the catch-up task when a watcher is behind and needs past events.
    behind: Notify,
}

struct State {
    hub: Hub,
    wakers: HashMap<SubscriberId, Arc<Waker>>,
}

/// The signals for the task of one watch stream.
#[derive(Default)]
struct Waker {
    /// The stream may have output.
    ready: Notify,
    /// The member has removed the stream's watchers to free memory.
    ended: Notify,
}

impl State {
    fn wake(&self, woken: impl IntoIterator<Item = SubscriberId>) {
        for id in woken {
            if let Some(waker) = self.wakers.get(&id) {
                waker.ready.notify_one();
            }
        }
    }
}

/// The watchers of one client's watch stream. Dropping the subscription cancels those watchers.
pub struct Subscription {
    watches: Arc<Watches>,
    id: SubscriberId,
    waker: Arc<Waker>,
}

impl Watches {
    pub(super) fn new(store: Store) -> Self {
        let hub = Hub::new(store.revision(), store.compacted());
        Self {
            store,
            state: Mutex::new(State {
                hub,
                wakers: HashMap::new(),
            }),
            behind: Notify::new(),
        }
    }

    /// Registers a new watch stream of a client, initially without watchers.
    pub fn subscribe(self: &Arc<Self>) -> Subscription {
        let waker = Arc::new(Waker::default());
        let mut state = self.state.lock();
        let id = state.hub.subscribe();
        state.wakers.insert(id, Arc::clone(&waker));
        Subscription {
            watches: Arc::clone(self),
            id,
            waker,
        }
    }

    /// Number of watchers, for metrics.
    pub fn count(&self) -> usize {
        self.state.lock().hub.watchers()
    }

    /// Ends the watch streams that hold most, until they have given back `bytes`. Returns how many it has ended.
    pub(super) fn end_largest(&self, bytes: u64) -> usize {
        let mut state = self.state.lock();
        let doomed = largest(state.hub.bytes_by_stream(), bytes);
        for id in &doomed {
            state.hub.unsubscribe(*id);
            if let Some(waker) = state.wakers.get(id) {
                waker.ended.notify_one();
            }
        }
        doomed.len()
    }

    pub(super) fn publish(&self, changes: &Changes) {
        let mut state = self.state.lock();
        if let Some(compacted) = changes.compacted {
            state.hub.compact(compacted);
        }
        let woken = state.hub.publish(&changes.events);
        state.wake(woken);
    }

    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state
            .hub
            .reset(self.store.revision(), self.store.compacted());
        drop(state);
        self.behind.notify_one();
    }

    /// Reads past events for the watchers that are behind, and never returns. Cancel-safe: events that were read but
    /// not handed to the hub are read again.
    pub(super) async fn catch_up(self: &Arc<Self>) {
        loop {
            self.behind.notified().await;
            if let Err(error) = self.catch_up_all().await {
                tracing::error!(%error, "cannot read history for watchers");
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                self.behind.notify_one();
            }
        }
    }

    async fn catch_up_all(self: &Arc<Self>) -> Result<(), Error> {
        loop {
            let mut woken = BTreeSet::new();
            let plan = {
                let mut state = self.state.lock();
                let plan = state.hub.catch_up(&mut woken);
                state.wake(woken);
                if plan.is_none() && !state.hub.is_behind() {
                    return Ok(());
                }
                plan
            };
            let Some(plan) = plan else { continue };
            let store = self.store.clone();
            let read = offload(move || {
                let chunk = store.history(plan.from, &plan.interest());
                (plan, chunk)
            });
            // A panic in the history read is a bug, which a retry would only hide.
            let (plan, chunk) = read.await.expect("reading history does not panic");
            let mut state = self.state.lock();
            match chunk {
                Ok(chunk) => {
                    let mut woken = BTreeSet::new();
                    state.hub.supply(&plan, &chunk, &mut woken);
                    state.wake(woken);
                }
                Err(Error::Compacted) => state.hub.compact(self.store.compacted()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// The largest of `streams` that together hold at least `bytes`. Small streams are left out, even if the others hold less.
fn largest(streams: BTreeMap<SubscriberId, usize>, mut bytes: u64) -> Vec<SubscriberId> {
    let mut streams = Vec::from_iter(streams);
    streams.sort_by_key(|(_, held)| std::cmp::Reverse(*held));
    let mut chosen = Vec::new();
    for (id, held) in streams {
        if bytes == 0 || held <= SHORT_STREAM_BYTES_MAX {
            break;
        }
        bytes = bytes.saturating_sub(held as u64);
        chosen.push(id);
    }
    chosen
}

impl Subscription {
    /// Adds a watcher with the id `watch`, or with an id that the hub assigns if `watch` is 0. Returns the watcher's id
    /// and the current revision.
    pub fn watch(&self, watch: i64, request: Request) -> Result<(i64, Revision), Refused> {
        let mut state = self.watches.state.lock();
        let watch = state.hub.watch(self.id, watch, request)?;
        let revision = state.hub.revision();
        if state.hub.is_behind() {
            self.watches.behind.notify_one();
        }
        Ok((watch, revision))
    }

    /// Removes the watcher with this id. Returns `false` if there is no such watcher.
    pub fn cancel(&self, watch: i64) -> bool {
        self.watches.state.lock().hub.cancel(self.id, watch)
    }

    /// Requests a progress notification; `poll` returns it once all earlier events were sent.
    pub fn request_progress(&self) {
        self.watches.state.lock().hub.request_progress(self.id);
        self.waker.ready.notify_one();
    }

    /// Waits until `poll` may have output for this watch stream. Cancel-safe.
    pub async fn ready(&self) {
        self.waker.ready.notified().await;
    }

    /// Waits until the member has ended this watch stream to free memory. The stream then has no watchers.
    pub async fn ended(&self) {
        self.waker.ended.notified().await;
    }

    /// Takes the watch responses that are ready to be sent, up to about `bytes_max`. If the result is not empty, more
    /// may be ready.
    pub fn poll(&self, bytes_max: usize) -> Vec<Output> {
        let (out, behind) = self.watches.state.lock().hub.poll(self.id, bytes_max);
        if behind {
            self.watches.behind.notify_one();
        }
        out
    }

    /// Returns progress notifications for the idle watchers that asked for them. The caller invokes it periodically.
    pub fn idle_progress(&self) -> Vec<Output> {
        self.watches.state.lock().hub.idle_progress(self.id)
    }

    /// The latest revision that has been published to the watches.
    pub fn revision(&self) -> Revision {
        self.watches.state.lock().hub.revision()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.watches.state.lock();
        state.hub.unsubscribe(self.id);
        state.wakers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_streams_end_than_the_shortage_needs_and_no_small_one() {
        let streams = [(1, 2 << 20), (2, 1000), (3, 8 << 20)];
        let streams = BTreeMap::from(streams.map(|(id, bytes)| (SubscriberId(id), bytes)));
        assert_eq!(largest(streams.clone(), 8 << 20), [SubscriberId(3)]);
        assert_eq!(largest(streams, u64::MAX), [3, 1].map(SubscriberId));
    }
}
