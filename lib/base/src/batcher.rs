//! Batches waiting requests, with a few batches in flight at a time.
//!
//! Invariant: each request is in exactly one batch, which starts after the request arrived.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::tasks::{TaskKind, spawn};

/// Capacity of the request queue.
const QUEUE: usize = 16 * 1024;
/// The maximum number of batches in flight. With two, a request waits little more than one round trip. More would only
/// add messages.
const BATCHES_MAX: usize = 2;

/// How long a batch in flight can hold back the next batch. A call that takes longer may hang, or wait for a leader
/// election.
const HOLD_MAX: Duration = Duration::from_millis(20);

/// Why a batcher did not accept a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubmitError {
    /// The queue is full.
    Full,
    /// The batcher has stopped.
    Stopped,
}

/// A handle for submitting requests that are to be processed in batches. It is cheap to clone.
pub struct Batcher<T> {
    queue: mpsc::Sender<T>,
}

impl<T> Clone for Batcher<T> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
        }
    }
}

impl<T: Send + 'static> Batcher<T> {
    /// Starts a task that collects requests into batches of at most `most`, and runs `round` for each batch. `round`
    /// gets a permit that counts the batch as in flight, and may drop it early to let the next batch start.
    #[expect(
        clippy::disallowed_methods,
        reason = "a batch has the requests of all tenants"
    )]
    pub fn start<R>(
        name: &'static str,
        most: usize,
        round: impl Fn(Vec<T>, OwnedSemaphorePermit) -> R + Send + 'static,
    ) -> Self
    where
        R: Future<Output = ()> + Send + 'static,
    {
        let (queue, mut waiting) = mpsc::channel(QUEUE);
        let slots = Arc::new(Semaphore::new(BATCHES_MAX));
        spawn(name, TaskKind::Critical, async move {
            while let Some(first) = waiting.recv().await {
                let Ok(permit) = Arc::clone(&slots).acquire_owned().await else {
                    return;
                };
                let mut together = vec![first];
                while together.len() < most
                    && let Ok(next) = waiting.try_recv()
                {
                    together.push(next);
                }
                spawn("round", TaskKind::Background, round(together, permit));
            }
        });
        Self { queue }
    }

    /// Queues a request for the next batch.
    pub fn submit(&self, request: T) -> Result<(), SubmitError> {
        self.queue.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SubmitError::Full,
            mpsc::error::TrySendError::Closed(_) => SubmitError::Stopped,
        })
    }
}

/// A [`Batcher`] of remote calls, where each request `Q` has a response `R`.
pub type Calls<Q, R> = Batcher<(Q, oneshot::Sender<R>)>;

impl<Q: Send + 'static, R: Send + 'static> Calls<Q, R> {
    /// Starts a batcher of remote calls. `send` gets from one to `most` requests, and returns their responses in the
    /// same order.
    pub fn of<F>(
        name: &'static str,
        most: usize,
        send: impl Fn(Vec<Q>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Vec<R>> + Send + 'static,
    {
        Self::start(name, most, move |batch, permit| {
            let (requests, callers): (Vec<_>, Vec<_>) = batch
                .into_iter()
                .filter(|(_, caller)| !caller.is_closed())
                .unzip();
            let sending = (!requests.is_empty()).then(|| Box::pin(send(requests)));
            async move {
                let Some(mut sending) = sending else { return };
                let early = tokio::time::timeout(HOLD_MAX, &mut sending).await;
                drop(permit);
                let responses = match early {
                    Ok(responses) => responses,
                    Err(_) => sending.await,
                };
                for (caller, response) in callers.into_iter().zip(responses) {
                    // Ignore a failed send, because the task that waited for this response may have been cancelled.
                    drop(caller.send(response));
                }
            }
        })
    }

    /// Sends a request in the next batch and waits for its response. `None` if the queue is full or no response came,
    /// in which case the request may have been sent. A request whose call is cancelled while it is queued is not sent.
    pub async fn call(&self, request: Q) -> Option<R> {
        let (caller, response) = oneshot::channel();
        self.submit((request, caller)).ok()?;
        response.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_that_hang_do_not_hold_back_later_ones() {
        let calls = Calls::of("test", 1, |batch: Vec<usize>| async move {
            if batch[0] < 10 {
                std::future::pending().await
            } else {
                batch
            }
        });
        let first = futures::future::select_all((0..=10).map(|it| Box::pin(calls.call(it))));
        assert_eq!(
            tokio::time::timeout(HOLD_MAX * 10, first).await.unwrap().0,
            Some(10)
        );
    }

    #[tokio::test]
    async fn waiting_requests_are_batched_up_to_the_limit() {
        let (sizes, mut seen) = mpsc::channel(100);
        let rounds = Batcher::start("test", 40, move |together: Vec<u32>, permit| {
            let sizes = sizes.clone();
            async move {
                // The other requests arrive while the first two batches are in flight.
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                drop(permit);
                sizes.send(together).await.expect("the test listens");
            }
        });
        for number in 0..100 {
            rounds.submit(number).expect("there is room");
            if number < 2 {
                tokio::task::yield_now().await;
            }
        }
        let mut all = Vec::new();
        let mut count = 0;
        while all.len() < 100 {
            let together = seen.recv().await.expect("rounds go on");
            assert!(together.len() <= 40);
            all.extend(together);
            count += 1;
        }
        assert!(count <= 6, "{count} rounds");
        all.sort_unstable();
        assert_eq!(all, (0..100).collect::<Vec<_>>());
    }
}
