//! Keeps costly requests off the runtime's workers and out of their connection's task. Decoding, patching and validation cannot
//! be interrupted, so such requests would otherwise stop the others. The seats of their priority level limit the threads that
//! they take instead.
//!
//! A request starts in the task that calls [`run`], as most are cheap. Invariant: a step that meets a large object calls one of
//! the `isolate` functions before it works on it. They do nothing outside of a request, or in one that is isolated already.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

use corten_base::tasks::{TaskKind, isolated, spawn};
use corten_json::Value;
use futures::future::BoxFuture;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// Even work that is quadratic in an input of this size takes less than a second.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

tokio::task_local! {
    /// Whether the request waits to be isolated. It is unset afterwards.
    static IS_COSTLY: Cell<bool>;
}

/// Runs a request. Once it turns out to be costly it moves to a task of its own, whose worker hands its other tasks to another
/// thread for each poll. A simulation has no other thread.
pub(crate) async fn run<T: Send + 'static>(
    mut request: BoxFuture<'static, T>,
) -> Result<T, JoinError> {
    let while_cheap = poll_fn(|context| match request.as_mut().poll(context) {
        Poll::Pending if IS_COSTLY.with(Cell::get) => Poll::Ready(None),
        polled => polled.map(Some),
    });
    if let Some(output) = IS_COSTLY.scope(Cell::new(false), while_cheap).await {
        return Ok(output);
    }
    let rest = poll_fn(move |context| isolated(true, || request.as_mut().poll(context)));
    AbortOnDropHandle::new(spawn("costly request", TaskKind::Connection, rest)).await
}

/// If the request `is_costly`, waits until [`run`] has isolated it.
pub(crate) fn isolate_if(is_costly: bool) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        if !is_costly || IS_COSTLY.try_with(|it| it.set(true)).is_err() {
            return Poll::Ready(());
        }
        // A set of futures, as in a batch, polls only those that were woken.
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Isolates a request that is about to work on this much JSON, unless that is little.
pub(crate) async fn isolate_for_bytes(bytes: usize) {
    isolate_if(bytes > SMALL_BYTES).await;
}

/// The same for an object that has no text yet.
pub(crate) async fn isolate_for_object(object: &Value) {
    isolate_if(bytes_left(SMALL_BYTES, object).is_none()).await;
}

/// Subtracts the approximate length of a value's JSON from `budget`. It looks no further than the budget reaches.
fn bytes_left(budget: usize, value: &Value) -> Option<usize> {
    const PUNCTUATION_BYTES: usize = 3;
    let budget = budget.checked_sub(PUNCTUATION_BYTES)?;
    match value {
        Value::String(text) => budget.checked_sub(text.len()),
        Value::Array(items) => items.iter().try_fold(budget, bytes_left),
        Value::Object(fields) => fields.iter().try_fold(budget, |budget, (key, field)| {
            bytes_left(budget.checked_sub(key.len())?, field)
        }),
        _ => Some(budget),
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use futures::stream::FuturesUnordered;
    use tokio::task::try_id;

    use super::*;

    #[tokio::test]
    async fn only_a_costly_request_leaves_the_task_of_its_connection() {
        for (bytes, leaves) in [(SMALL_BYTES, false), (SMALL_BYTES + 1, true)] {
            // A set polls a woken part again before it returns.
            let parts = FuturesUnordered::new();
            for _ in 0..3 {
                parts.push(async move {
                    isolate_for_bytes(bytes).await;
                    try_id()
                });
            }
            let tasks = run(Box::pin(parts.collect::<Vec<_>>())).await.unwrap();
            assert_eq!(tasks.len(), 3);
            assert!(tasks.iter().all(|task| (*task != try_id()) == leaves));
        }
    }
}
