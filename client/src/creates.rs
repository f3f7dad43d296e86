//! Creates whose responses nobody reads, such as bindings and events. Concurrent ones travel in one call.
//!
//! Invariant: each fails by itself, and a single one is not delayed.

use bytes::Bytes;
use corten_base::batcher::Calls;
use corten_base::trace;
use serde::Serialize;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::object::Target;

/// The server's limit.
const CREATES_MAX: usize = 64;
/// A larger object goes alone, so that a batch stays below the server's limit for a request.
const OBJECT_BYTES_MAX: usize = 32 << 10;

/// A cheap handle; clones share batches.
#[derive(Clone)]
pub struct Creates {
    client: Client,
    calls: Calls<(Target, Bytes), Result<()>>,
}

impl Creates {
    /// Starts a task, which ends with the last clone.
    pub fn start(client: Client) -> Self {
        Self {
            client: client.clone(),
            calls: Calls::of("creates", CREATES_MAX, move |creates| {
                send(client.clone(), creates)
            }),
        }
    }

    /// Fails as [`Client::create_raw`] does.
    pub async fn create(&self, target: Target, object: &(impl Serialize + Sync)) -> Result<()> {
        let json = serde_json::to_vec(object).map_err(|error| Error::Encode {
            what: target.to_string(),
            reason: error.to_string(),
        })?;
        // A call can belong to only one trace.
        if json.len() > OBJECT_BYTES_MAX || trace::traceparent().is_some() {
            return self.client.create_raw(&target, json).await.map(drop);
        }
        self.calls
            .call((target, json.into()))
            .await
            .unwrap_or_else(|| Err(Error::timeout("a batch of creates")))
    }
}

async fn send(client: Client, creates: Vec<(Target, Bytes)>) -> Vec<Result<()>> {
    if creates.len() > 1 {
        match client.create_many(&creates).await {
            Ok(results) => return results,
            // The server is of an earlier release.
            Err(Error::Other(failure)) if failure.code == 405 => {}
            Err(error) => return vec![Err(error); creates.len()],
        }
    }
    let calls = creates
        .iter()
        .map(|(target, json)| client.create_raw(target, json.clone()));
    futures::future::join_all(calls)
        .await
        .into_iter()
        .map(|it| it.map(drop))
        .collect()
}
