//! Batches waiting requests, with a few batches in flight at a time.
//!
//! Invariant: each request is in exactly one batch, which starts after the request arrived.

use std::sync::Arc;

use corten_base::tasks::{TaskKind, spawn};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Capacity of the request queue.
const QUEUE: usize = 16 * 1024;
/// Batches in flight. With two, a request waits little more than one round trip; more would only add messages.
const BATCHES_MAX: usize = 2;

/// Why a request was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SubmitError {
    /// The queue is full.
    Full,
    /// The batcher has stopped.
    Stopped,
}

/// Handle for submitting requests; cheap to clone.
pub(crate) struct Batcher<T> {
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
    /// Starts running batches of at most `most` requests. A batch may release its permit early.
    pub(crate) fn start<R>(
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
    pub(crate) fn submit(&self, request: T) -> Result<(), SubmitError> {
        self.queue.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SubmitError::Full,
            mpsc::error::TrySendError::Closed(_) => SubmitError::Stopped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
