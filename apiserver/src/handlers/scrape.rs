//! Fetches one JSON document from each of many node agents. Concurrent requests share one fetch per node, and its result,
//! a failure too, is kept for a few seconds. Invariant: while nobody asks, nothing is fetched and nothing is kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::handlers::streaming::Agents;
use crate::storage::cache::Item;

/// The maximum number of concurrent requests for one kind of document to node agents. It limits open sockets and TLS
/// handshakes.
const CONCURRENCY: usize = 64;
/// How long the fetch of a node's document may wait for one of the concurrency slots. If very many nodes are
/// unresponsive, the remaining nodes are left out so that the client's request does not time out.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of a node's document in bytes. It is enough for the usage of 5,000 containers on a node.
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// The maximum number of JSON objects in a node's document. An empty object has two bytes, but can fill a large struct
/// with defaults, so the size in bytes alone does not bound the memory.
const OBJECTS_MAX: usize = 100_000;

/// A shared future for one node's document, or for the reason why the node gave none.
pub(super) type Pending<T> = Shared<BoxFuture<'static, Result<Arc<T>, String>>>;

/// A node's name, and the path of one of its documents.
type Key = (Box<str>, String);

/// Fetches the documents of the type `T`.
pub(super) struct Scraper<T> {
    agents: Agents,
    /// How long a node may take to answer.
    timeout: Duration,
    /// How long a node's document is cached.
    ttl: Duration,
    slots: Semaphore,
    /// The running and recently finished fetches, by node name and path. The task that does a fetch also removes its entry when
    /// the result expires.
    recent: Mutex<HashMap<Key, Pending<T>>>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> Scraper<T> {
    /// Creates a scraper that waits up to `timeout` for each node, and reuses its answer for `ttl`.
    #[expect(
        clippy::disallowed_methods,
        reason = "a fetch is of one node, and all tenants share its result"
    )]
    pub(super) fn new(agents: Agents, timeout: Duration, ttl: Duration) -> Arc<Self> {
        Arc::new(Self {
            agents,
            timeout,
            ttl,
            slots: Semaphore::new(CONCURRENCY),
            recent: Mutex::default(),
        })
    }

    /// Returns the document at `path` of `node` as a future. Starts a fetch from the node agent unless one is running or has
    /// finished recently.
    pub(super) fn document(self: &Arc<Self>, node: &Arc<Item>, path: &str) -> Pending<T> {
        let key = (Box::from(node.name()), path.to_owned());
        let start = || {
            let scraper = Arc::clone(self);
            let node = Arc::clone(node);
            let key = key.clone();
            let (sender, receiver) = oneshot::channel();
            spawn("node-scrape", TaskKind::Connection, async move {
                let document = Box::pin(scraper.fetch(&node, &key.1)).await;
                if let Err(error) = &document {
                    tracing::debug!(node = %node.name(), path = key.1, error, "no answer");
                }
                drop(sender.send(document.map(Arc::new)));
                tokio::time::sleep(scraper.ttl).await;
                scraper.recent.lock().remove(&key);
            });
            let sent = receiver.map(|sent| sent.map_err(|error| error.to_string())?);
            sent.boxed().shared()
        };
        self.recent
            .lock()
            .entry(key.clone())
            .or_insert_with(start)
            .clone()
    }

    async fn fetch(&self, node: &Item, path: &str) -> Result<T, String> {
        let slot = timeout(QUEUE_TIMEOUT, self.slots.acquire()).await;
        let _slot = slot.map_err(|_| "too many nodes are slow")?;
        let object = node.value();
        let get = self.agents.get(node.name(), &object, path, BODY_BYTES_MAX);
        let body = timeout(self.timeout, get).await.map_err(|_| "timed out")?;
        let body = body.map_err(|status| status.message)?;
        parse(&body)
    }
}

/// Parses a document that a node has sent. The error says what is wrong with it.
pub(super) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    if count_objects(json) > OBJECTS_MAX {
        return Err(format!("its answer has more than {OBJECTS_MAX} objects"));
    }
    serde_json::from_slice(json).map_err(|error| error.to_string())
}

/// Counts the opening braces outside strings. Those in strings must not count, because tenants choose some strings.
fn count_objects(json: &[u8]) -> usize {
    let mut objects = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => is_in_string = !is_in_string,
            b'{' if !is_in_string => objects += 1,
            _ => {}
        }
    }
    objects
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_node_may_send_a_bounded_number_of_objects() {
        let parse_list =
            |item: Value, count| parse::<Value>(&serde_json::to_vec(&vec![item; count]).unwrap());
        assert!(parse_list(json!({"text": "{\"{"}), OBJECTS_MAX).is_ok());
        assert!(parse_list(json!({}), OBJECTS_MAX + 1).is_err());
    }
}
