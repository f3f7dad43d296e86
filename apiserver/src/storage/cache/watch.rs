//! A watch on the cache: the initial state if requested, then the events that match its selection.
//!
//! Invariant: an object that enters the selection is ADDED, and one that leaves it is DELETED with its last matching
//! state. A bookmark never skips an undelivered event.

use std::collections::VecDeque;
use std::sync::Arc;

use super::budget::Budget;
use super::mailbox::{Mailbox, Message, Next};
use super::{Error, Event, EventType, Item, ResourceCache, Selection};
use crate::storage::Revision;

/// Where a watch begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchStart {
    /// Existing objects as ADDED, then changes.
    State,
    /// Only changes after this revision.
    After(Revision),
}

/// The next item for a watcher.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// An object that existed when the watch began.
    Initial(Arc<Item>),
    /// A change.
    Event(EventType, Arc<Event>),
    /// Nothing else has happened up to this revision.
    Bookmark {
        revision: Revision,
        /// All initial objects have been sent.
        initial_end: bool,
    },
}

/// An open watch; dropping it closes it.
pub struct Watch {
    selection: Selection,
    mailbox: Arc<Mailbox>,
    budget: Arc<Budget>,
    last: Revision,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.mailbox.terminate();
        self.budget.leave(self.mailbox.number);
    }
}

impl Watch {
    /// Starts watching. `observed` is the revision the caches have reached, for the initial state's bookmark.
    pub fn open(
        cache: &ResourceCache,
        selection: Selection,
        start: WatchStart,
        observed: Revision,
    ) -> Result<Self, Error> {
        let since = match start {
            WatchStart::State => None,
            WatchStart::After(revision) => Some(revision),
        };
        let subscription = cache.subscribe(&selection, since)?;
        // Constructed first, so that its drop always deregisters the watcher.
        let watch = Self {
            selection,
            mailbox: subscription.mailbox,
            budget: Arc::clone(cache.budget()),
            last: since.unwrap_or_default(),
        };
        if since.is_none() {
            let snapshot = &subscription.snapshot;
            let items = snapshot.candidates(&watch.selection, None);
            let initial: VecDeque<Arc<Item>> = items
                .filter(|item| watch.selection.matches(item))
                .cloned()
                .collect();
            let end = observed.max(snapshot.revision);
            watch.mailbox.begin_with(initial, end);
        }
        Ok(watch)
    }

    /// The next delivery; `None` if the watcher was too slow or the cache was reloaded. Cancel-safe.
    pub async fn next(&mut self) -> Option<Delivery> {
        loop {
            let event = match self.mailbox.take().await? {
                Next::Initial(item) => return Some(Delivery::Initial(item)),
                Next::InitialEnd(revision) => {
                    self.last = revision;
                    return Some(Delivery::Bookmark {
                        revision,
                        initial_end: true,
                    });
                }
                Next::Message(Message::Progress(revision)) => {
                    self.last = self.last.max(revision);
                    return Some(Delivery::Bookmark {
                        revision: self.last,
                        initial_end: false,
                    });
                }
                Next::Message(Message::Event(event)) => event,
            };
            self.last = self.last.max(event.revision);
            if let Some(kind) = self.view(&event) {
                return Some(Delivery::Event(kind, event));
            }
        }
    }

    /// The revision up to which everything has been delivered.
    pub fn revision(&self) -> Revision {
        self.last
    }

    fn view(&self, event: &Event) -> Option<EventType> {
        let selected = |item: &Option<Arc<Item>>| {
            item.as_ref()
                .is_some_and(|item| self.selection.matches(item))
        };
        match (selected(&event.old), selected(&event.new)) {
            (false, true) => Some(EventType::Added),
            (true, true) => Some(EventType::Modified),
            (true, false) => Some(EventType::Deleted),
            (false, false) => None,
        }
    }
}
