//! One resource's cache: the snapshot, the ring of recent events and the watchers' queues. The feeder updates it.
//!
//! Invariant: all three change under one lock, so a new watcher sees each event exactly once. The ring stays within its
//! share of the budget.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use corten_api::handle::Descriptor;
use imbl::OrdMap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch as latest;

use super::budget::Budget;
use super::history::History;
use super::mailbox::{Mailbox, Put};
use super::own_writes::OwnWrites;
use super::selection::{Scope, node_of, scopes_of};
use super::{Error, Event, Item, Selection};
use crate::storage::Revision;

/// Events retained regardless of age.
const EVENTS_MIN: usize = 1024;
/// Maximum number of retained events.
const EVENTS_MAX: usize = 100_000;
/// A watch that reconnects within this time can resume, as upstream.
const RETENTION: Duration = Duration::from_secs(75);
/// Minimum number of watchers in a scope before closed ones are pruned.
const PRUNE_MIN: usize = 64;

/// All objects of one resource at one revision.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The revision of this resource's last change.
    pub revision: Revision,
    /// By key, in the store's order.
    objects: OrdMap<Arc<str>, Arc<Item>>,
    /// Pods indexed by node name, for the node agents' lists.
    by_node: OrdMap<Arc<str>, OrdMap<Arc<str>, Arc<Item>>>,
}

/// The part of `objects` that lies in a namespace, or all, from `start` on.
fn part<'a>(
    objects: &'a OrdMap<Arc<str>, Arc<Item>>,
    namespace: Option<&str>,
    start: Option<&str>,
) -> impl Iterator<Item = &'a Arc<Item>> + use<'a> {
    let low = namespace.map(|name| format!("{name}/")).unwrap_or_default();
    let start = start.unwrap_or("");
    let from: Arc<str> = if start > low.as_str() {
        start.into()
    } else {
        low.as_str().into()
    };
    objects
        .range(from..)
        .map(|(_, item)| item)
        .take_while(move |item| item.key.starts_with(low.as_str()))
}

impl Snapshot {
    fn of(items: impl Iterator<Item = Arc<Item>>, revision: Revision) -> Self {
        let mut snapshot = Self {
            revision,
            ..Self::default()
        };
        for item in items {
            snapshot.put(item);
        }
        snapshot
    }

    /// Inserts an item and returns the previous one.
    fn put(&mut self, item: Arc<Item>) -> Option<Arc<Item>> {
        let old = self
            .objects
            .insert(Arc::clone(&item.key), Arc::clone(&item));
        let (before, now) = (old.as_ref().and_then(node_of), node_of(&item));
        if before != now {
            self.leave_node(before, &item.key);
        }
        if let Some(node) = now {
            let there = self.by_node.entry(node.into()).or_default();
            there.insert(Arc::clone(&item.key), Arc::clone(&item));
        }
        old
    }

    /// Removes an item.
    fn take(&mut self, key: &str) -> Option<Arc<Item>> {
        let old = self.objects.remove(key)?;
        self.leave_node(node_of(&old), key);
        Some(old)
    }

    fn leave_node(&mut self, node: Option<&str>, key: &str) {
        let Some(node) = node else { return };
        if let Some(there) = self.by_node.get_mut(node) {
            there.remove(key);
            if there.is_empty() {
                self.by_node.remove(node);
            }
        }
    }

    /// Like [`Snapshot::range`], narrowed to one name or one node if the selection allows it.
    pub fn candidates<'a>(
        &'a self,
        selection: &Selection,
        start: Option<&str>,
    ) -> Box<dyn Iterator<Item = &'a Arc<Item>> + Send + 'a> {
        let is_namespaced = self
            .iter()
            .next()
            .is_some_and(|it| !it.namespace.is_empty());
        if let Scope::Key(key) = selection.scope(is_namespaced) {
            let item = self.objects.get(&*key);
            return Box::new(item.filter(|_| start <= Some(&*key)).into_iter());
        }
        let namespace = selection.namespace.as_deref();
        match selection.pinned_node() {
            None => Box::new(part(&self.objects, namespace, start)),
            Some(node) => {
                let there = self.by_node.get(node);
                let start = start.map(str::to_owned);
                let namespace = namespace.map(str::to_owned);
                Box::new(
                    there.into_iter().flat_map(move |objects| {
                        part(objects, namespace.as_deref(), start.as_deref())
                    }),
                )
            }
        }
    }
    /// One object; the namespace is empty for cluster-scoped kinds.
    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Item>> {
        self.objects.get(&*super::object_key(namespace, name))
    }

    /// The objects of a namespace, or all, whose key is at least `start`.
    pub fn range<'a>(
        &'a self,
        namespace: Option<&str>,
        start: Option<&str>,
    ) -> impl Iterator<Item = &'a Arc<Item>> + use<'a> {
        part(&self.objects, namespace, start)
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether there are no objects.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// All objects.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Item>> {
        self.objects.values()
    }
}

/// The watchers of one scope.
#[derive(Default)]
struct Subscribers {
    mailboxes: Vec<Arc<Mailbox>>,
    /// The length at which closed watchers are pruned next, for amortized constant cost.
    prune_at: usize,
}

impl Subscribers {
    fn add(&mut self, mailbox: Arc<Mailbox>) {
        if self.mailboxes.len() >= self.prune_at.max(PRUNE_MIN) {
            self.mailboxes.retain(|mailbox| mailbox.is_open());
            self.prune_at = self.mailboxes.len() * 2;
        }
        self.mailboxes.push(mailbox);
    }
}

#[derive(Default)]
struct Hub {
    ring: VecDeque<Arc<Event>>,
    /// Events up to this revision have been dropped.
    floor: Revision,
    /// This many events at the front of the ring have dropped their encodings.
    delivered: usize,
    subscribers: HashMap<Scope, Subscribers>,
}

/// A new watcher's initial snapshot and mailbox.
pub(super) struct Subscription {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) mailbox: Arc<Mailbox>,
}

/// The cache of one resource.
pub struct ResourceCache {
    prefix: String,
    /// The descriptor of the storage version.
    pub descriptor: Descriptor,
    /// Changed in place unless a reader holds it. Copying a path through its maps touches hundreds of reference counts.
    snapshot: RwLock<Arc<Snapshot>>,
    hub: Mutex<Hub>,
    pub(super) own_writes: OwnWrites,
    history: Mutex<History>,
    changed: latest::Sender<Revision>,
    budget: Arc<Budget>,
    /// Bytes that the ring holds.
    ring_bytes: Arc<AtomicUsize>,
    /// Bytes of the objects in the snapshot.
    object_bytes: AtomicUsize,
    /// Cumulative bytes of replaced and deleted objects.
    churn: Arc<AtomicUsize>,
}

impl ResourceCache {
    pub(super) fn new(prefix: String, descriptor: Descriptor, budget: Arc<Budget>) -> Self {
        Self {
            prefix,
            descriptor,
            snapshot: RwLock::default(),
            hub: Mutex::default(),
            own_writes: OwnWrites::default(),
            history: Mutex::default(),
            changed: latest::Sender::new(Revision::default()),
            budget,
            ring_bytes: Arc::default(),
            object_bytes: AtomicUsize::default(),
            churn: Arc::default(),
        }
    }

    /// The key prefix, such as `/registry/pods/`.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The current state.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.read())
    }

    /// Subscribes to the revisions at which the snapshot changes.
    pub fn changes(&self) -> latest::Receiver<Revision> {
        self.changed.subscribe()
    }

    /// Keeps a snapshot for the further pages of a list at `revision`.
    pub fn keep_for_pages(&self, revision: Revision, snapshot: &Arc<Snapshot>) {
        let churn = self.churn.load(Ordering::Relaxed);
        let mut history = self.history.lock();
        history.keep(revision, snapshot, churn, Instant::now());
    }

    /// The number of objects.
    pub fn objects(&self) -> usize {
        self.snapshot.read().objects.len()
    }

    /// Bytes of all objects.
    pub fn object_bytes(&self) -> usize {
        self.object_bytes.load(Ordering::Relaxed)
    }

    /// Number of events in the history.
    pub fn events(&self) -> usize {
        self.hub.lock().ring.len()
    }

    /// Bytes of previous states and encodings in the history.
    pub fn history_bytes(&self) -> usize {
        self.ring_bytes.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(super) fn subscribers(&self) -> usize {
        let hub = self.hub.lock();
        hub.subscribers
            .values()
            .map(|subscribers| subscribers.mailboxes.len())
            .sum()
    }

    pub(super) fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Makes an item one whose encodings this cache keeps.
    pub(super) fn share(&self, item: Item) -> Arc<Item> {
        item.on(&self.budget.encodings)
    }

    /// The snapshot pinned by an earlier page.
    pub fn page_snapshot(&self, revision: Revision) -> Option<Arc<Snapshot>> {
        self.history.lock().get(revision, Instant::now())
    }

    /// Starts a watcher after revision `since`, or at the current state.
    pub(super) fn subscribe(
        &self,
        selection: &Selection,
        since: Option<Revision>,
    ) -> Result<Subscription, Error> {
        let mut hub = self.hub.lock();
        let replay = match since {
            None => VecDeque::new(),
            Some(since) if since < hub.floor => {
                return Err(Error::TooOld {
                    wanted: since,
                    floor: hub.floor,
                });
            }
            Some(since) => {
                let first = hub.ring.partition_point(|event| event.revision <= since);
                hub.ring.range(first..).cloned().collect()
            }
        };
        let mailbox = Arc::new(Mailbox::new(
            self.budget.number(),
            Arc::clone(&self.churn),
            self.budget.limits.waiting_per_watcher,
            replay,
        ));
        let scope = selection.scope(self.descriptor.namespaced());
        let subscribers = hub.subscribers.entry(scope).or_default();
        subscribers.add(Arc::clone(&mailbox));
        let snapshot = self.snapshot();
        drop(hub);
        self.budget.enter(&mailbox);
        Ok(Subscription { snapshot, mailbox })
    }

    /// Replaces the contents after a full list. Open watchers are closed and must relist.
    pub(super) fn replace(&self, items: Vec<Item>, revision: Revision) {
        let bytes = items.iter().map(|item| item.json.len()).sum();
        self.own_writes.clear();
        let snapshot = Snapshot::of(items.into_iter().map(|item| self.share(item)), revision);
        let mut hub = self.hub.lock();
        let _replaced = std::mem::replace(&mut *self.snapshot.write(), Arc::new(snapshot));
        let left = self.object_bytes.swap(0, Ordering::Relaxed);
        self.count_added(bytes);
        self.leave(left);
        let before = std::mem::replace(
            &mut *hub,
            Hub {
                floor: revision,
                ..Hub::default()
            },
        );
        drop(hub);
        before.ring.iter().for_each(|event| event.forget());
        let subscribers = before.subscribers.into_values();
        subscribers
            .flat_map(|subscribers| subscribers.mailboxes)
            .for_each(|mailbox| mailbox.close());
        self.changed.send_replace(revision);
    }

    /// Ends the open watches after their queued events.
    pub(super) fn close_watchers(&self) {
        let scopes = std::mem::take(&mut self.hub.lock().subscribers);
        for scope in scopes.values() {
            scope.mailboxes.iter().for_each(|mailbox| mailbox.close());
        }
    }

    /// Accounts for bytes added to the snapshot.
    fn count_added(&self, bytes: usize) {
        self.object_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.budget.encodings.add_object_bytes(bytes);
    }

    /// Accounts for bytes removed from the snapshot.
    fn leave(&self, bytes: usize) {
        self.budget.encodings.remove_object_bytes(bytes);
        self.churn.fetch_add(bytes, Ordering::Relaxed);
        self.budget.churned(bytes);
    }

    /// Applies changes in revision order. Each has the key without prefix, the new state (`None` if deleted) and the
    /// revision.
    pub(super) fn apply(&self, changes: Vec<(String, Option<Arc<Item>>, Revision)>, now: Instant) {
        let mut hub = self.hub.lock();
        let mut snapshot = self.snapshot.write();
        let next = Arc::make_mut(&mut snapshot);
        let mut events = Vec::with_capacity(changes.len());
        for (key, new, revision) in changes {
            let old = match &new {
                Some(item) => next.put(Arc::clone(item)),
                None => next.take(&key),
            };
            next.revision = revision;
            if let Some(item) = &new {
                self.count_added(item.json.len());
            }
            if let Some(item) = &old {
                self.object_bytes
                    .fetch_sub(item.json.len(), Ordering::Relaxed);
                self.leave(item.json.len());
            }
            if new.is_some() || old.is_some() {
                events.push(Arc::new(Event::new(revision, new, old, now, &self.budget)));
            }
        }
        let revision = next.revision;
        drop(snapshot);
        hub.release_delivered();
        for event in events {
            hub.publish(&event, &self.budget);
            event.remember(&self.ring_bytes);
            hub.ring.push_back(event);
        }
        let bytes_max = self.budget.limits.history_per_resource;
        while hub.exceeds_retention(now) || self.history_bytes() > bytes_max {
            if !hub.forget_oldest() {
                break;
            }
        }
        drop(hub);
        let churn = self.churn.load(Ordering::Relaxed);
        self.history.lock().shrink(churn, self.budget.limits.pages);
        self.changed.send_replace(revision);
    }

    /// Drops at least `bytes` of history, oldest first.
    pub(super) fn forget(&self, bytes: usize) {
        let target = self.history_bytes().saturating_sub(bytes);
        let mut hub = self.hub.lock();
        while self.history_bytes() > target && hub.forget_oldest() {}
    }

    /// Sends a bookmark to all watchers and removes closed ones.
    pub(super) fn progress(&self, revision: Revision) {
        let mut hub = self.hub.lock();
        hub.release_delivered();
        hub.subscribers.retain(|_, subscribers| {
            let mailboxes = &mut subscribers.mailboxes;
            mailboxes.retain(|mailbox| mailbox.progress(revision));
            !mailboxes.is_empty()
        });
        drop(hub);
        let churn = self.churn.load(Ordering::Relaxed);
        let mut history = self.history.lock();
        history.expire(Instant::now());
        history.shrink(churn, self.budget.limits.pages);
    }
}

impl Hub {
    fn publish(&mut self, event: &Arc<Event>, budget: &Budget) {
        let new = event.new.iter().flat_map(|item| scopes_of(item));
        let mut scopes: Vec<Scope> = new.collect();
        for scope in event.old.iter().flat_map(|item| scopes_of(item)) {
            if !scopes.contains(&scope) {
                scopes.push(scope);
            }
        }
        for scope in scopes {
            let Some(subscribers) = self.subscribers.get_mut(&scope) else {
                continue;
            };
            let mailboxes = &mut subscribers.mailboxes;
            mailboxes.retain(|mailbox| match mailbox.put(event) {
                Put::Waits => true,
                Put::Gone => false,
                Put::Full => {
                    budget.terminated_slow.fetch_add(1, Ordering::Relaxed);
                    false
                }
            });
            if mailboxes.is_empty() {
                self.subscribers.remove(&scope);
            }
        }
    }

    /// Drops the encodings of events that no watcher waits for. Few events are ever replayed.
    fn release_delivered(&mut self) {
        while let Some(event) = self.ring.get_mut(self.delivered).and_then(Arc::get_mut) {
            event.clear_encodings();
            self.delivered += 1;
        }
    }

    /// Whether the ring holds more events, or older ones, than it has to.
    fn exceeds_retention(&self, now: Instant) -> bool {
        let count = self.ring.len();
        let stale = self
            .ring
            .front()
            .is_some_and(|first| now.duration_since(first.seen) > RETENTION);
        count > EVENTS_MAX || (count > EVENTS_MIN && stale)
    }

    /// Drops the oldest event; false if the ring is empty.
    fn forget_oldest(&mut self) -> bool {
        let Some(first) = self.ring.pop_front() else {
            return false;
        };
        self.floor = first.revision;
        self.delivered = self.delivered.saturating_sub(1);
        first.forget();
        true
    }
}
