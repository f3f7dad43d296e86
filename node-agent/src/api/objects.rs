//! The last known value of each object that pods here refer to, so that containers restart while the API is away.
//!
//! Invariant: an outdated value is used only if the API does not answer. A refusal is a response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{self, TaskKind};
use corten_client::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::traits::SourceError;

/// How long a value is used without asking, so that a crash loop does not become a load on the API server. After a read
/// without a response, this holds for all last values.
const FRESH: Duration = Duration::from_secs(5);
/// How long a read waits for the API if there is a last value.
const API_WAIT: Duration = Duration::from_secs(2);
/// Pods that share an object cause one background read in this time.
const KEEP_INTERVAL: Duration = Duration::from_secs(20);
/// Each pod asks for its objects every 30 s. This bounds the entries to those of the node's pods.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// Namespace and name.
pub(super) type Key = (String, String);

/// The objects of one kind.
pub(super) struct Objects<K> {
    /// As error messages name it.
    kind: &'static str,
    state: Mutex<State<K>>,
}

struct State<K> {
    entries: BTreeMap<Key, Entry<K>>,
    unanswered_at: Option<Instant>,
    /// What was read before the newest pod arrived may be older than the change that the pod was made for.
    pod_added_at: Instant,
}

struct Entry<K> {
    /// `None` if it does not exist, which an optional reference needs to know.
    object: Option<Arc<K>>,
    /// When the read was sent.
    read_at: Instant,
    asked_at: Instant,
    /// Background reads are not: a pod that is created right after a change must see it.
    is_reusable: bool,
}

impl<K: Send + Sync + 'static> Objects<K> {
    pub(super) fn new(kind: &'static str) -> Arc<Self> {
        let state = Mutex::new(State {
            entries: BTreeMap::new(),
            unanswered_at: None,
            pod_added_at: Instant::now(),
        });
        Arc::new(Self { kind, state })
    }

    /// Has each object read once more before it is used again.
    pub(super) fn pod_added(&self) {
        self.state.lock().pod_added_at = Instant::now();
    }

    /// The object as `read` finds it in the API, or else its last value.
    pub(super) async fn get(
        self: &Arc<Self>,
        key: Key,
        read: impl Future<Output = Result<Option<K>, Error>> + Send + 'static,
    ) -> Result<Arc<K>, SourceError> {
        let (kind, name) = (self.kind, key.1.clone());
        let found = self
            .find(key, read)
            .await
            .map_err(|error| SourceError::Read {
                kind,
                name: name.clone(),
                cause: error.to_string(),
            })?;
        found.ok_or(SourceError::NotFound { kind, name })
    }

    /// The last value, if there is one and `is_current` agrees. An old one is read again, in case that its watch fails.
    pub(super) fn confirmed(
        &self,
        key: &Key,
        is_current: impl FnOnce(Option<&K>) -> bool,
    ) -> Option<Result<Arc<K>, SourceError>> {
        let mut state = self.state.lock();
        let entry = state
            .entries
            .get_mut(key)
            .filter(|it| is_current(it.object.as_deref()) && it.read_at.elapsed() < UNUSED_MAX)?;
        entry.asked_at = Instant::now();
        Some(entry.object.clone().ok_or_else(|| SourceError::NotFound {
            kind: self.kind,
            name: key.1.clone(),
        }))
    }

    /// Keeps the last value, and brings it up to date in the background.
    pub(super) fn keep(
        self: &Arc<Self>,
        key: Key,
        read: impl Future<Output = Result<Option<K>, Error>> + Send + 'static,
    ) {
        if let Some(entry) = self.state.lock().entries.get_mut(&key) {
            entry.asked_at = Instant::now();
            if entry.read_at.elapsed() < KEEP_INTERVAL {
                return;
            }
        }
        let work = self.clone().store(key, read, false);
        tasks::spawn("object-read", TaskKind::Background, work);
    }

    async fn find(
        self: &Arc<Self>,
        key: Key,
        read: impl Future<Output = Result<Option<K>, Error>> + Send + 'static,
    ) -> Result<Option<Arc<K>>, Error> {
        let last = {
            let mut state = self.state.lock();
            let is_away = state.unanswered_at.is_some_and(|at| at.elapsed() < FRESH);
            let pod_added_at = state.pod_added_at;
            state.entries.get_mut(&key).map(|entry| {
                entry.asked_at = Instant::now();
                let is_fresh = entry.is_reusable
                    && entry.read_at >= pod_added_at
                    && entry.read_at.elapsed() < FRESH;
                (entry.object.clone(), is_fresh || is_away)
            })
        };
        let work = self.clone().store(key, read, true);
        match last {
            None => work.await,
            Some((last, true)) => Ok(last),
            Some((last, false)) => {
                // The task outlives the wait, so that the response of a slow API serves the next read.
                let task = tasks::spawn("object-read", TaskKind::Background, work);
                match tokio::time::timeout(API_WAIT, task).await {
                    Ok(Ok(response)) if !response.as_ref().is_err_and(Error::is_retryable) => {
                        response
                    }
                    _ => {
                        self.state.lock().unanswered_at = Some(Instant::now());
                        Ok(last)
                    }
                }
            }
        }
    }

    async fn store(
        self: Arc<Self>,
        key: Key,
        read: impl Future<Output = Result<Option<K>, Error>>,
        is_reusable: bool,
    ) -> Result<Option<Arc<K>>, Error> {
        let read_at = Instant::now();
        let object = read.await?.map(Arc::new);
        let entries = &mut self.state.lock().entries;
        entries.retain(|_, entry| entry.asked_at.elapsed() < UNUSED_MAX);
        if entries.get(&key).is_none_or(|it| it.read_at <= read_at) {
            let entry = Entry {
                // A pod that waits for an object must find it as soon as it exists.
                is_reusable: is_reusable && object.is_some(),
                object: object.clone(),
                read_at,
                asked_at: Instant::now(),
            };
            entries.insert(key, entry);
        }
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    type Answer = Result<Option<u32>, Error>;

    fn key(name: &str) -> Key {
        ("n".to_owned(), name.to_owned())
    }

    /// What a read gives if the API answers after `delay` seconds, and how many seconds it took.
    async fn get(
        objects: &Arc<Objects<u32>>,
        name: &str,
        delay: u64,
        response: Answer,
    ) -> (String, u64) {
        let begun = Instant::now();
        let read = async move {
            sleep(Duration::from_secs(delay)).await;
            response
        };
        let found = objects.get(key(name), read).await;
        let text = match found {
            Ok(value) => value.to_string(),
            Err(SourceError::NotFound { .. }) => "absent".to_owned(),
            Err(SourceError::Read { .. }) => "error".to_owned(),
        };
        (text, begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_value_is_used_while_the_api_does_not_answer() {
        let down = || Err(Error::Unavailable(Box::default()));
        let objects = Objects::new("secret");
        for (what, delay, response, wanted) in [
            ("never read", 0, down(), ("error", 0)),
            ("no last value to hurry for", 9, Ok(Some(1)), ("1", 9)),
            ("down", 0, down(), ("1", 0)),
            ("hanging", 30, down(), ("1", 2)),
            ("slow", 4, Ok(Some(2)), ("1", 2)),
            ("the slow answer was kept", 0, down(), ("2", 0)),
            (
                "refused",
                0,
                Err(Error::Forbidden(Box::default())),
                ("error", 0),
            ),
            ("deleted", 0, Ok(None), ("absent", 0)),
            ("down after the deletion", 0, down(), ("absent", 0)),
        ] {
            let (value, seconds) = get(&objects, "a", delay, response).await;
            assert_eq!((value.as_str(), seconds), wanted, "{what}");
            sleep(Duration::from_secs(60)).await;
        }
    }

    // A rollout right after a change of a Secret gave the new pods the old value.
    #[tokio::test(start_paused = true)]
    async fn a_new_pod_gets_no_value_from_before_its_arrival() {
        let objects = Objects::new("secret");
        get(&objects, "a", 1, Ok(Some(1))).await;
        assert_eq!(get(&objects, "a", 0, Ok(Some(2))).await.0, "1");
        objects.pod_added();
        assert_eq!(get(&objects, "a", 0, Ok(Some(2))).await.0, "2");
    }

    #[tokio::test(start_paused = true)]
    async fn objects_stay_as_long_as_pods_refer_to_them() {
        let down = || Err(Error::Unavailable(Box::default()));
        let objects = Objects::new("secret");
        get(&objects, "unused", 0, Ok(Some(0))).await;
        for value in 1..=20 {
            sleep(Duration::from_secs(30)).await;
            for name in ["a", "b", "c"] {
                objects.keep(key(name), async move { Ok(Some(value)) });
            }
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(get(&objects, "c", 0, Ok(Some(21))).await.0, "21");
        assert_eq!(get(&objects, "unused", 0, down()).await.0, "error");
        // A hanging API costs one wait, however many objects a container needs.
        assert_eq!(get(&objects, "a", 30, down()).await, ("20".to_owned(), 2));
        assert_eq!(get(&objects, "b", 30, down()).await, ("20".to_owned(), 0));
    }
}
