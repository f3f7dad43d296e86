//! Watches FlowSchemas and PriorityLevelConfigurations, and writes each schema's `Dangling` condition.
//!
//! All API servers compute the same `Dangling` condition.
//!
//! Invariant: no configuration takes effect before both FlowSchemas and PriorityLevelConfigurations have been listed,
//! and a condition is written only when it changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_api::kinds::flowcontrol::GROUP;
use corten_api::rules::conditions;
use corten_base::clock;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_json::Value;
use futures::StreamExt as _;
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Seats;
use crate::fairness::core::classify::{Classifier, dangling_condition};
use crate::objects::{Change, FOLLOW_QUEUE, Objects, Resource};

const SCHEMAS: Resource = Resource {
    group: GROUP,
    name: "flowschemas",
};
const LEVELS: Resource = Resource {
    group: GROUP,
    name: "prioritylevelconfigurations",
};
/// How long to wait after a FlowSchema or priority level changes before reconfiguring, so that a burst of changes is
/// handled once.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay before the `Dangling` conditions of FlowSchemas are written again after a failed write.
const RETRY: Duration = Duration::from_secs(1);
/// How many conditions are written concurrently. Those of the default FlowSchemas then reach the store in one batch.
const WRITES_MAX: usize = 16;

/// Starts the tasks that watch FlowSchemas and PriorityLevelConfigurations and apply them to `seats` until shutdown.
pub(super) fn start(seats: &Arc<Seats>, objects: &Arc<dyn Objects>, shutdown: &Shutdown) {
    let follow = |resource| {
        let (sender, receiver) = mpsc::channel(FOLLOW_QUEUE);
        let source = Arc::clone(objects);
        let stop = shutdown.clone();
        spawn("fairness-follow", TaskKind::Critical, async move {
            tokio::select! {
                biased;
                () = stop.wait() => {}
                () = source.follow(resource, sender) => {}
            }
        });
        receiver
    };
    let config_sync = ConfigSync {
        seats: Arc::clone(seats),
        objects: Arc::clone(objects),
        schemas: WatchedObjects::new(follow(SCHEMAS)),
        levels: WatchedObjects::new(follow(LEVELS)),
    };
    spawn("fairness-config", TaskKind::Critical, config_sync.run());
}

/// The current FlowSchemas or the current PriorityLevelConfigurations, kept up to date by a watch.
struct WatchedObjects {
    changes: mpsc::Receiver<Change>,
    objects: BTreeMap<String, Value>,
    synced: bool,
}

impl WatchedObjects {
    fn new(changes: mpsc::Receiver<Change>) -> Self {
        Self {
            changes,
            objects: BTreeMap::new(),
            synced: false,
        }
    }

    fn take(&mut self, change: Change) {
        let name = |object: &Value| corten_api::meta::name(object).to_owned();
        match change {
            Change::Reset(all) => {
                self.objects = all.iter().map(|one| (name(&one), one)).collect();
                self.synced = true;
            }
            Change::Set(object) => drop(self.objects.insert(name(&object), object)),
            Change::Removed { name, .. } => drop(self.objects.remove(&name)),
        }
    }

    fn all(&self) -> Vec<Value> {
        self.objects.values().cloned().collect()
    }
}

struct ConfigSync {
    seats: Arc<Seats>,
    objects: Arc<dyn Objects>,
    schemas: WatchedObjects,
    levels: WatchedObjects,
}

impl ConfigSync {
    async fn run(mut self) {
        let mut due: Option<Instant> = None;
        loop {
            // The timeout may cancel `self.next()` without losing a change, because `next` records a received change
            // before it awaits again.
            let changed = match due {
                None => self.next().await,
                Some(at) => match tokio::time::timeout_at(at, self.next()).await {
                    Ok(changed) => changed,
                    Err(_) => {
                        due = self.sync().await.map(|again| Instant::now() + again);
                        continue;
                    }
                },
            };
            if changed.is_none() {
                return;
            }
            if self.schemas.synced && self.levels.synced {
                let is_last = self.schemas.changes.is_empty() && self.levels.changes.is_empty();
                if is_last && self.seats.is_awaited.load(Ordering::Relaxed) {
                    self.seats
                        .configure(&self.schemas.all(), &self.levels.all());
                }
                let soon = Instant::now() + DEBOUNCE;
                due = Some(due.map_or(soon, |at| at.min(soon)));
            }
        }
    }

    /// Waits for the next change of a FlowSchema or priority level and records it. Returns `None` when a watch has
    /// closed.
    async fn next(&mut self) -> Option<()> {
        tokio::select! {
            biased;
            change = self.levels.changes.recv() => self.levels.take(change?),
            change = self.schemas.changes.recv() => self.schemas.take(change?),
        }
        Some(())
    }

    /// Applies the current FlowSchemas and priority levels, and updates the `Dangling` conditions of the schemas.
    /// Returns the retry delay if a write failed.
    async fn sync(&self) -> Option<Duration> {
        let schemas = self.schemas.all();
        let levels = self.levels.all();
        let classifier = self.seats.configure(&schemas, &levels);
        let writes = futures::stream::iter(stale(&schemas, &classifier, clock::now()));
        let mut writes = writes
            .map(|schema| self.objects.update_status(SCHEMAS, "", schema))
            .buffer_unordered(WRITES_MAX);
        let mut again = None;
        while let Some(written) = writes.next().await {
            if let Err(error) = written {
                tracing::debug!(%error, "condition of a flow schema not written, will try again");
                again = Some(RETRY);
            }
        }
        again
    }
}

/// Returns the FlowSchemas whose `Dangling` condition is out of date, each with the condition corrected.
fn stale(schemas: &[Value], classifier: &Classifier, now: Timestamp) -> Vec<Value> {
    let right = schemas.iter().filter_map(|schema| {
        let name = corten_api::meta::name(schema);
        let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str();
        let dangles = classifier
            .dangling()
            .iter()
            .any(|dangling| **dangling == *name);
        let wanted = dangling_condition(level.unwrap_or_default(), !dangles);
        let mut changed = schema.clone();
        conditions::set_in_status(&mut changed["status"], wanted, now);
        (changed != *schema).then_some(changed)
    });
    right.collect()
}
