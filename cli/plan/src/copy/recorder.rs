//! Records every change of an object in a copy, with its simulated time.
//!
//! Invariant: the recorder watches the store itself, so it misses no version of any kind.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use corten_api::json::{Get, Value};
use corten_apiserver::storage::{Batch, Change, ROOT, Revision, Store, Watcher};
use corten_base::shutdown::{Shutdown, spawn_until};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

use crate::contents::Contents;
use crate::state::{Object, State};

/// The prefix of the keys of Events, which only tell about changes.
const EVENTS: &str = "/registry/events/";
/// The bytes of memory that a copy takes for each byte of JSON in a recorded version, also while the rules read it.
const MEMORY_PER_BYTE: u64 = 12;

/// The creation, update or removal of one object.
#[derive(Clone)]
pub(crate) struct Event {
    /// The simulated time since the change began.
    pub(crate) at: Duration,
    /// `None` if the object was created.
    pub(crate) old: Option<Arc<Object>>,
    /// `None` if the object was removed.
    pub(crate) new: Option<Arc<Object>>,
    /// The last version of the object: `new`, or else `old`.
    pub(crate) object: Arc<Object>,
}

pub(crate) struct Recorder {
    record: Mutex<Record>,
    changed: Notify,
}

struct Record {
    state: State,
    by_key: HashMap<String, Arc<Object>>,
    /// The changes so far. `state` has its own copy of each object, because a parsed object is large, and must be freed
    /// when the next version replaces it.
    events: Vec<Event>,
    /// The bytes of memory that further events may take.
    room: u64,
    /// The events that the stand-ins have not taken yet.
    unhandled: Vec<Event>,
    began: Instant,
    last_change: Instant,
    /// Why changes are missing from `events`, if any are.
    failure: Option<String>,
}

impl Record {
    /// Keeps `event` if there is room. Otherwise the record fails, and the copy soon counts as settled.
    fn keep(&mut self, event: Event) {
        let bytes = MEMORY_PER_BYTE * event.object.json.len() as u64;
        self.room = self.room.saturating_sub(bytes);
        if self.room > 0 {
            self.last_change = Instant::now();
            self.events.push(event);
        } else if self.failure.is_none() {
            let last = self.state.workload_of(&event.object);
            self.failure = Some(format!(
                "they exceed the memory limit, the last being of {last}; raise --memory-limit"
            ));
        }
    }
}

impl Recorder {
    /// Starts to record the changes of `store`, which has just been loaded with `contents`.
    pub(super) async fn start(
        contents: &Contents,
        store: &Store,
        shutdown: &Shutdown,
    ) -> Result<Arc<Self>> {
        let entries = contents.entries.iter();
        let recorder = Arc::new(Self {
            record: Mutex::new(Record {
                state: contents.state.clone(),
                by_key: entries
                    .map(|it| (it.key.clone(), Arc::clone(&it.object)))
                    .collect(),
                events: Vec::new(),
                room: contents.memory_limit.saturating_sub(contents.memory),
                unhandled: Vec::new(),
                began: Instant::now(),
                last_change: Instant::now(),
                failure: None,
            }),
            changed: Notify::new(),
        });
        let loaded = store.current_revision().await?;
        let watcher = store.watch(ROOT, Revision::new(loaded.get() + 1)).await?;
        spawn_until("recorder", shutdown, Arc::clone(&recorder).follow(watcher));
        Ok(recorder)
    }

    async fn follow(self: Arc<Self>, mut watcher: Watcher) {
        loop {
            match watcher.next().await {
                Ok(Batch::Changes(changes)) => changes.into_iter().for_each(|it| self.add(it)),
                Ok(Batch::Progress(_)) => {}
                Err(error) => return self.record.lock().failure = Some(error.to_string()),
            }
        }
    }

    /// Fails if a change may be missing from the record.
    pub(crate) fn require_complete(&self) -> Result<()> {
        match &self.record.lock().failure {
            Some(error) => anyhow::bail!("the changes of the copy could not be followed: {error}"),
            None => Ok(()),
        }
    }

    fn add(&self, change: Change) {
        if change.key.starts_with(EVENTS) {
            return;
        }
        let new = change.value.and_then(Result::ok).and_then(|json| {
            let value = Value::parse(&json).ok().filter(|it| it.has("kind"))?;
            Some(Object::new(&value, json))
        });
        let mut record = self.record.lock();
        let old = match &new {
            Some(new) => record.by_key.insert(change.key, Arc::clone(new)),
            None => record.by_key.remove(&change.key),
        };
        // Keys that hold no object, such as the allocations of node ports, have neither version.
        let Some(object) = new.clone().or(old.clone()) else {
            return;
        };
        match &new {
            Some(new) => record.state.insert(new.unparsed()),
            None => drop(record.state.remove(&object.id)),
        }
        let event = Event {
            at: record.began.elapsed(),
            old,
            new,
            object,
        };
        record.unhandled.push(event.clone());
        record.keep(event);
        self.changed.notify_waiters();
    }

    /// Makes times count from now on, and returns the events so far.
    pub(super) fn restart(&self) -> Vec<Event> {
        let mut record = self.record.lock();
        record.began = Instant::now();
        record.last_change = record.began;
        std::mem::take(&mut record.events)
    }

    /// Calls `read` with the present state. It must not call the recorder.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.record.lock().state)
    }

    /// The events since the change began, without the first `skipped`.
    pub(crate) fn events_from(&self, skipped: usize) -> Vec<Event> {
        self.record.lock().events[skipped..].to_vec()
    }

    /// Waits for events that no earlier call has returned.
    pub(super) async fn take_unhandled(&self) -> Vec<Event> {
        loop {
            let changed = self.changed();
            let events = std::mem::take(&mut self.record.lock().unhandled);
            if !events.is_empty() {
                return events;
            }
            changed.await;
        }
    }

    /// A future that ends at the next change.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The simulated time since the change began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.record.lock().began.elapsed()
    }

    /// The simulated time since the last change of an object.
    pub(super) fn quiet_for(&self) -> Duration {
        self.record.lock().last_change.elapsed()
    }
}
