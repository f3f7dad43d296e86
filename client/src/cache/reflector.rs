//! The task that keeps a cache current: it watches, resumes from the last revision after a disconnect, and relists
//! after a 410. Invariant: a relist is applied as a diff, and missing objects are removed only once it is complete.

use std::collections::HashSet;
use std::time::Duration;

use corten_base::backoff::Backoff;
use corten_base::shutdown::Shutdown;

use super::Cache;
use crate::client::{Client, ListOptions};
use crate::error::{Error, Result};
use crate::object::{Cached, ObjectName, Revision};
use crate::outage::Outage;
use crate::raw::decode;
use crate::watch::{RawEvent, WatchStream};

/// First and longest wait before a watch is opened again.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// How often a resource that the server does not have is asked for.
const RETRY_ABSENT: Duration = Duration::from_secs(2);

pub(super) struct Reflector<T: Cached> {
    client: Client,
    select: ListOptions,
    cache: Cache<T>,
    shutdown: Shutdown,
    /// The revision to resume from; `None` requests the initial state.
    resume: Option<Revision>,
    /// Names of the initial state so far, while one is coming in.
    named: Option<HashSet<ObjectName>>,
}

impl<T: Cached> Reflector<T> {
    pub(super) fn new(
        client: Client,
        select: ListOptions,
        cache: Cache<T>,
        shutdown: Shutdown,
    ) -> Self {
        Self {
            client,
            select,
            cache,
            shutdown,
            resume: None,
            named: None,
        }
    }

    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let shutdown = self.shutdown.clone();
        let mut outage = Outage::default();
        loop {
            let before = self.cache.revision();
            let ended = tokio::select! {
                biased;
                // Cancel-safe: applied events stay applied, and the stream is not read again.
                () = shutdown.wait() => return,
                ended = self.follow() => ended,
            };
            if self.cache.revision() > before {
                backoff.reset();
                outage.over();
            }
            let delay = match ended {
                Err(Error::NotFound(_)) => RETRY_ABSENT,
                _ => backoff.next_delay(),
            };
            match ended {
                // A custom kind without its definition has no objects.
                Err(Error::NotFound(_)) => {
                    (self.resume, self.named) = (None, Some(HashSet::new()));
                    self.complete_initial().await;
                    self.cache.advance(true);
                }

                Ok(()) => tracing::debug!(target = %self.cache.target(), "watch ended, resuming"),
                Err(Error::Gone(_)) => {
                    tracing::info!(target = %self.cache.target(), "revision is gone, listing again");
                    self.resume = None;
                }
                Err(error) if !outage.should_warn(&error) => {
                    tracing::debug!(target = %self.cache.target(), %error, "watch failed, resuming");
                }
                Err(error) => {
                    tracing::warn!(target = %self.cache.target(), %error, "watch failed, resuming");
                }
            }
            tokio::select! {
                biased;
                () = shutdown.wait() => return,
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Runs one watch until its stream closes.
    async fn follow(&mut self) -> Result<()> {
        let target = self.cache.target().clone();
        let mut stream: WatchStream = self
            .client
            .watch(&target, &self.select, self.resume)
            .await?;
        self.named = self.resume.is_none().then(HashSet::new);
        while let Some(event) = stream.next().await? {
            self.apply(event).await;
        }
        Ok(())
    }

    async fn apply(&mut self, event: RawEvent) {
        match event {
            RawEvent::Added(json) | RawEvent::Modified(json) => self.put(&json).await,
            RawEvent::Deleted(json, revision) => self.remove(&json, revision).await,
            RawEvent::Bookmark {
                revision,
                initial_end,
            } => {
                if initial_end {
                    self.complete_initial().await;
                }
                self.cache.shared.store.write().advance(revision);
                self.cache.advance(initial_end);
                if self.named.is_none() {
                    self.resume = Some(self.cache.revision());
                }
            }
        }
    }

    async fn put(&mut self, json: &[u8]) {
        let Some(object) = self.read(json) else {
            return;
        };
        if let Some(named) = &mut self.named {
            named.insert(ObjectName::of(&object));
        }
        let delivery = self.cache.shared.store.write().put(object);
        self.settle(delivery).await;
    }

    async fn remove(&mut self, json: &[u8], revision: Revision) {
        let Some(object) = self.read(json) else {
            return;
        };
        let name = ObjectName::of(&object);
        let delivery = {
            let mut store = self.cache.shared.store.write();
            store.advance(revision);
            store.remove(&name.namespace, &name.name, Some(object))
        };
        self.settle(delivery).await;
    }

    /// Notifies waiters and subscribers. The revision is not published during the initial state: objects arrive in name
    /// order, so the highest revision so far does not imply that older objects have arrived.
    async fn settle(&mut self, delivery: super::changes::Delivery<T>) {
        if self.named.is_none() {
            self.cache.advance(false);
            self.resume = Some(self.cache.revision());
        }
        delivery.deliver().await;
    }

    async fn complete_initial(&mut self) {
        let Some(named) = self.named.take() else {
            return;
        };
        let gone = self.cache.shared.store.write().retain(&named);
        for delivery in gone {
            delivery.deliver().await;
        }
    }

    /// Skips an object that cannot be decoded, so that it does not block all the others.
    fn read(&self, json: &[u8]) -> Option<T> {
        let target = self.cache.target();
        match decode::<T>(json, || target.to_string()) {
            Ok(object) => Some(object),
            Err(error) => {
                tracing::error!(%target, %error, "cannot decode object, skipping it");
                None
            }
        }
    }
}
