//! Keeps costly requests off the runtime's workers. Decoding, patching and validation cannot be interrupted, so a few such
//! requests would otherwise stop all others. The seats of their priority level limit the threads that they take instead.

use std::pin::Pin;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Even work that is quadratic in an input of this size takes less than a second.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

/// Awaits `work`. If it `is_costly`, the worker hands its other tasks to another thread for each poll. A simulation has none.
pub(crate) fn isolated<F: Future>(
    is_costly: bool,
    mut work: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    std::future::poll_fn(move |context| {
        if is_costly && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            tokio::task::block_in_place(|| work.as_mut().poll(context))
        } else {
            work.as_mut().poll(context)
        }
    })
}
