//! What the steps of the operator's commands on a host share: their time limit, their retries and their output.
//!
//! Invariant: a step can be repeated, so it may be retried after any error.

use std::time::{Duration, Instant};

use anyhow::Result;
use corten_client::Client;
use corten_client::options::DeleteOptions;

/// A step that waits for a process or for the API fails after this long.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a step that waits checks its condition.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// Receives a finished step's name and outcome, for the operator to read.
pub type Progress<'a> = &'a dyn Fn(&str, &str);

/// Repeats `attempt` until it succeeds; after `limit` it returns the last error.
pub(crate) async fn retry<T>(limit: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    retry_in_task(limit, || attempt()).await
}

/// Repeats `attempt` as [`retry`] does. A spawned task must use this form, because the compiler cannot prove that the
/// future of an async closure is `Send`.
pub(crate) async fn retry_in_task<T, F: Future<Output = Result<T>>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let begin = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(_) if begin.elapsed() < limit => {
                tokio::time::sleep(POLL.max(begin.elapsed() / 50)).await
            }
            outcome => return outcome,
        }
    }
}

/// Deletes an object unless it is gone already.
pub(crate) async fn delete<K: corten_client::Object>(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<()> {
    match client
        .delete::<K>(namespace, name, &DeleteOptions::default())
        .await
    {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}
