//! The store's watch hub: all watchers and their pending events. The server layer owns the tasks, streams and locks,
//! and reads history (`Store::history`) between calls.
//!
//! Invariant: a watcher gets every event of its keys from its start revision on exactly once, in order, in whole
//! revisions. When its buffer is full, it falls back to reading history.
//!
//! ```text
//!   publish ─▶ recent (bounded) ─┬─▶ synced watcher: buffer ─▶ poll
//!                                │        │ full
//!                                │        ▼
//!   Store::history ─▶ supply ────┴─▶ behind watcher: buffer ─▶ poll
//! ```

mod catch_up;
mod index;
mod outgoing;
mod publish;
mod recent;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};

use corten_proto::etcd::mvccpb::Event;

use crate::{ids::Revision, span::Span};
pub use catch_up::CatchUp;
use index::Index;
use recent::Recent;
pub use watcher::Filters;
use watcher::Watcher;

/// Identifies one client's watch stream, which may carry many watchers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriberId(pub u64);

/// Identifies one watcher by its stream and its watch ID. A watch ID is unique only within its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId {
    /// The watch stream that the watcher belongs to.
    pub subscriber: SubscriberId,
    /// The watcher's ID within its stream.
    pub watch: i64,
}

/// What a client asks to watch.
#[derive(Debug, Clone)]
pub struct Request {
    /// The key or range of keys to watch.
    pub span: Span,
    /// The first revision whose events are wanted. Zero starts after the current revision.
    pub start: Revision,
    /// The kinds of events that the client does not want.
    pub filters: Filters,
    /// Whether events carry the previous key-value pair.
    pub prev_kv: bool,
    /// Whether an idle watcher gets periodic progress notifications.
    pub progress_notify: bool,
    /// Whether a large response may be fragmented.
    pub fragment: bool,
}

/// Why a watch request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The watch ID that the client chose is in use.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The key range to watch is empty.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The stream was closed.
    #[error("mvcc: watch stream is closed")]
    Closed,
}

/// A response to send on a watch stream.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// A response with events for one watcher.
    Events {
        /// The ID of the watcher that the events are for.
        watch: i64,
        /// The latest revision that the watch hub has seen.
        revision: Revision,
        /// The events in order. `prev_kv` is already removed if the watcher did not ask for it.
        events: Vec<Event>,
        /// More fragments of this response follow.
        fragment: bool,
    },
    /// The watcher needs a compacted revision and was cancelled.
    Compacted {
        /// The ID of the cancelled watcher.
        watch: i64,
        /// The store's newest revision.
        revision: Revision,
        /// Oldest revision that can be watched.
        compacted: Revision,
    },
    /// A progress notification: all events up to `revision` have been sent, for one watcher or for the whole stream.
    Progress {
        /// The ID of the watcher that the progress is for. `None` for the whole stream.
        watch: Option<i64>,
        /// The revision up to which all events have been sent.
        revision: Revision,
    },
}

#[derive(Debug, Default)]
struct Subscriber {
    watchers: BTreeSet<i64>,
    next_watch: i64,
    /// Watchers that have something to send.
    ready: BTreeSet<i64>,
}

/// All watchers of one store member, with the events that wait to be sent to them.
#[derive(Debug)]
pub struct Hub {
    revision: Revision,
    compacted: Revision,
    subscribers: BTreeMap<SubscriberId, Subscriber>,
    watchers: BTreeMap<WatcherId, Watcher>,
    next_subscriber: u64,
    /// Unsynced watchers with buffer space, ordered by the next revision they need.
    behind: BTreeSet<(Revision, WatcherId)>,
    /// Streams with a pending progress request.
    progress_wanted: BTreeSet<SubscriberId>,
    index: Index,
    recent: Recent,
}

impl Hub {
    /// Creates a hub without watchers, for a store at `revision` that is compacted to `compacted`.
    pub fn new(revision: Revision, compacted: Revision) -> Self {
        Self {
            revision,
            compacted,
            subscribers: BTreeMap::new(),
            watchers: BTreeMap::new(),
            next_subscriber: 0,
            behind: BTreeSet::new(),
            progress_wanted: BTreeSet::new(),
            index: Index::default(),
            recent: Recent::new(revision),
        }
    }

    /// The revision up to which events were published.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Number of watchers.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Each watch stream that has watchers, with the bytes of memory that they hold.
    pub fn bytes_by_stream(&self) -> BTreeMap<SubscriberId, usize> {
        let mut streams = BTreeMap::new();
        for (id, watcher) in &self.watchers {
            *streams.entry(id.subscriber).or_default() += watcher.bytes();
        }
        streams
    }

    /// Opens a watch stream without watchers, and returns its ID.
    pub fn subscribe(&mut self) -> SubscriberId {
        let id = SubscriberId(self.next_subscriber);
        self.next_subscriber += 1;
        self.subscribers.insert(id, Subscriber::default());
        id
    }

    /// Closes a watch stream and removes all its watchers.
    pub fn unsubscribe(&mut self, id: SubscriberId) {
        let Some(subscriber) = self.subscribers.remove(&id) else {
            return;
        };
        self.progress_wanted.remove(&id);
        for watch in subscriber.watchers {
            self.remove(WatcherId {
                subscriber: id,
                watch,
            });
        }
    }

    /// Adds a watcher and returns its watch ID. If `watch` is 0, the hub assigns one.
    pub fn watch(
        &mut self,
        id: SubscriberId,
        watch: i64,
        request: Request,
    ) -> Result<i64, Refused> {
        let Some(subscriber) = self.subscribers.get_mut(&id) else {
            return Err(Refused::Closed);
        };
        if request.span.is_empty() {
            return Err(Refused::EmptyRange);
        }
        let watch = if watch != 0 {
            watch
        } else {
            while subscriber.watchers.contains(&subscriber.next_watch) {
                subscriber.next_watch += 1;
            }
            // IDs are not reused, so a late response for a cancelled watcher is not mistaken for another's.
            subscriber.next_watch += 1;
            subscriber.next_watch - 1
        };
        if !subscriber.watchers.insert(watch) {
            return Err(Refused::DuplicateId);
        }
        let id = WatcherId {
            subscriber: id,
            watch,
        };
        let next = self.revision.next();
        let start = if request.start == Revision::ZERO {
            next
        } else {
            request.start
        };
        self.index.insert(&request.span, id);
        self.watchers
            .insert(id, Watcher::new(request, start, start >= next));
        if start < next {
            self.fall_behind(id, start);
        }
        Ok(watch)
    }

    /// Removes a watcher. Returns whether it existed.
    pub fn cancel(&mut self, id: SubscriberId, watch: i64) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(&id) else {
            return false;
        };
        subscriber.ready.remove(&watch);
        let known = subscriber.watchers.remove(&watch);
        self.remove(WatcherId {
            subscriber: id,
            watch,
        });
        known
    }

    fn remove(&mut self, id: WatcherId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.behind.remove(&(watcher.next, id));
            self.index.remove(&watcher.request.span, id);
        }
    }

    fn mark_ready(&mut self, id: WatcherId, woken: &mut BTreeSet<SubscriberId>) {
        if let Some(subscriber) = self.subscribers.get_mut(&id.subscriber) {
            subscriber.ready.insert(id.watch);
            woken.insert(id.subscriber);
        }
    }
}
