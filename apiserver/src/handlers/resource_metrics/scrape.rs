//! Fetches usage summaries from node agents. Concurrent requests share one fetch per node, and its result, a failure
//! too, is kept for a few seconds. Invariant: while nobody asks, nothing is fetched and nothing is kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::objects::Summary;
use crate::handlers::streaming::Agents;
use crate::storage::cache::Item;

const PATH: &str = "/stats/summary?only_cpu_and_memory=true";
/// Bounds sockets and TLS handshakes.
const CONCURRENCY: usize = 64;
/// How long a silent node delays a list.
const TIMEOUT: Duration = Duration::from_secs(2);
/// With very many silent nodes, the rest is left out rather than letting the request time out.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// Shorter than the autoscalers' period, so that each of their rounds gets new samples.
const TTL: Duration = Duration::from_secs(10);
/// Enough for 5,000 containers on a node.
const BODY_BYTES_MAX: usize = 4 << 20;

/// Resolves to `None` if the node did not answer.
pub(super) type Pending = Shared<BoxFuture<'static, Option<Arc<Summary>>>>;

pub(super) struct Scraper {
    agents: Agents,
    slots: Semaphore,
    /// By node name. The task that fills an entry also removes it.
    recent: Mutex<HashMap<Box<str>, Pending>>,
}

impl Scraper {
    pub(super) fn new(agents: Agents) -> Arc<Self> {
        Arc::new(Self {
            agents,
            slots: Semaphore::new(CONCURRENCY),
            recent: Mutex::default(),
        })
    }

    /// Starts a fetch unless there is a recent one.
    pub(super) fn summary(self: &Arc<Self>, node: &Arc<Item>) -> Pending {
        let start = || {
            let (scraper, node) = (Arc::clone(self), Arc::clone(node));
            let (sender, receiver) = oneshot::channel();
            spawn("node-metrics", TaskKind::Connection, async move {
                let summary = Box::pin(scraper.fetch(&node)).await;
                if let Err(error) = &summary {
                    tracing::debug!(node = %node.name, error, "no resource metrics");
                }
                drop(sender.send(summary.ok().map(Arc::new)));
                tokio::time::sleep(TTL).await;
                scraper.recent.lock().remove(&node.name);
            });
            receiver.map(|sent| sent.ok().flatten()).boxed().shared()
        };
        self.recent
            .lock()
            .entry(node.name.clone())
            .or_insert_with(start)
            .clone()
    }

    async fn fetch(&self, node: &Item) -> Result<Summary, String> {
        let slot = timeout(QUEUE_TIMEOUT, self.slots.acquire()).await;
        let _slot = slot.map_err(|_| "too many nodes are slow")?;
        let object = node.value();
        let get = self.agents.get(&node.name, &object, PATH, BODY_BYTES_MAX);
        let body = timeout(TIMEOUT, get).await.map_err(|_| "timed out")?;
        let body = body.map_err(|status| status.message)?;
        serde_json::from_slice(&body).map_err(|error| error.to_string())
    }
}
