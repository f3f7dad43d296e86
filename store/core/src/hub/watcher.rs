//! One watcher's buffer and position.
//!
//! Invariant: the buffer holds whole revisions and stays within its limits, unless a single revision exceeds them.

use std::collections::VecDeque;

use corten_proto::etcd::mvccpb::{Event, event::EventType};

use super::{Output, Request};
use crate::{
    history::{RevisionEvents, event_bytes},
    ids::Revision,
    span::Span,
};

/// The most events that are buffered for one watcher. Their bytes are mostly shared with other watchers.
const BUFFER_EVENTS_MAX: usize = 1024;
/// The most bytes of events that the buffer of one watcher keeps in memory.
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory that a watcher takes apart from its keys and events, in bytes.
const WATCHER_BYTES: usize = 600;

/// Kinds of events that a watcher does not want.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Filters {
    /// Whether to leave out the events of puts.
    pub no_put: bool,
    /// Whether to leave out the events of deletions.
    pub no_delete: bool,
}

impl Filters {
    fn passes(self, event: &Event) -> bool {
        if event.r#type == EventType::Delete as i32 {
            !self.no_delete
        } else {
            !self.no_put
        }
    }
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) request: Request,
    /// The watcher's start revision. No earlier event is sent.
    pub(super) start: Revision,
    /// Whether the watcher is up to date, and so gets new events as they are published.
    pub(super) synced: bool,
    /// The first revision that is neither sent nor buffered for this watcher. Meaningful only while it is not synced.
    pub(super) next: Revision,
    /// Whether the watcher needs a compacted revision, and the response that cancels it is still to be sent.
    pub(super) compacted: bool,
    buffer: VecDeque<Event>,
    buffer_bytes: usize,
    idle: bool,
}

/// The result of offering a revision's events to a watcher.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Accepted {
    Nothing,
    Buffered,
    Full,
}

impl Watcher {
    pub(super) fn new(request: Request, start: Revision, synced: bool) -> Self {
        Self {
            request,
            start,
            synced,
            next: start,
            compacted: false,
            buffer: VecDeque::new(),
            buffer_bytes: 0,
            idle: true,
        }
    }

    /// Whether a progress notification for `revision` may be sent to this watcher. It may not if the watcher is
    /// unsynced, or if its start revision lies beyond the revision after `revision`. In the second case the client may
    /// have seen a store member that is further ahead, and the notification would move it backwards (etcd issue 20221).
    pub(super) fn has_all_until(&self, revision: Revision) -> bool {
        self.synced && self.start <= revision.next()
    }

    /// Buffers a revision's matching events, either all or none.
    pub(super) fn accept(&mut self, change: &RevisionEvents) -> Accepted {
        let wants = |event: &&Event| {
            self.request.filters.passes(event)
                && event
                    .kv
                    .as_ref()
                    .is_some_and(|kv| self.request.span.contains(&kv.key))
        };
        let mut count = 0;
        let mut bytes = 0;
        for event in change.events.iter().filter(wants) {
            count += 1;
            bytes += event_bytes(event);
        }
        if count == 0 {
            return Accepted::Nothing;
        }
        let fits = self.buffer.len() + count <= BUFFER_EVENTS_MAX
            && self.buffer_bytes + bytes <= BUFFER_BYTES_MAX;
        if !fits && !self.buffer.is_empty() {
            return Accepted::Full;
        }
        let prev_kv = self.request.prev_kv;
        let wanted: Vec<_> = change.events.iter().filter(wants).collect();
        self.buffer.extend(wanted.into_iter().map(|event| Event {
            r#type: event.r#type,
            kv: event.kv.clone(),
            prev_kv: if prev_kv { event.prev_kv.clone() } else { None },
        }));
        self.buffer_bytes += bytes;
        self.idle = false;
        Accepted::Buffered
    }

    /// Drains the buffer into responses and returns their size in bytes.
    pub(super) fn drain(
        &mut self,
        watch: i64,
        revision: Revision,
        fragment_bytes: usize,
        out: &mut Vec<Output>,
    ) -> usize {
        let total = self.buffer_bytes;
        self.buffer_bytes = 0;
        let events = Vec::from(std::mem::take(&mut self.buffer));
        if events.is_empty() {
            return 0;
        }
        if !self.request.fragment || total <= fragment_bytes {
            out.push(Output::Events {
                watch,
                revision,
                events,
                fragment: false,
            });
            return total;
        }
        let mut piece = Vec::new();
        let mut bytes = 0;
        for event in events {
            let size = event_bytes(&event);
            if bytes + size > fragment_bytes && !piece.is_empty() {
                let events = std::mem::take(&mut piece);
                out.push(Output::Events {
                    watch,
                    revision,
                    events,
                    fragment: true,
                });
                bytes = 0;
            }
            bytes += size;
            piece.push(event);
        }
        out.push(Output::Events {
            watch,
            revision,
            events: piece,
            fragment: false,
        });
        total
    }

    /// The memory that the watcher holds in bytes, including the events that it shares with other watchers.
    pub(super) fn bytes(&self) -> usize {
        let key_bytes = match &self.request.span {
            Span::Key(key) => key.len(),
            Span::Range { start, end } => start.len() + end.as_ref().map_or(0, |end| end.len()),
        };
        WATCHER_BYTES + key_bytes + self.buffer_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.idle && self.buffer.is_empty()
    }

    pub(super) fn begin_idle(&mut self) {
        self.idle = self.buffer.is_empty();
    }
}
