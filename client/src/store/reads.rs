//! Counts what one reconcile reads from caches. That predicts whether its work can be slow, before the work is done.

use std::cell::Cell;

/// Even work that is quadratic in an object with this much JSON takes a fraction of a second.
pub(super) const SMALL_BYTES: usize = 32 << 10;
/// More than the pods of a node or of an ordinary workload, so that their reconciles pay for no change of threads.
const SMALL_OBJECTS_MAX: usize = 256;

tokio::task_local! {
    static READS: Cell<usize>;
}

/// Counts the reads of `work`.
pub(crate) fn counting<F: Future>(work: F) -> impl Future<Output = F::Output> {
    READS.scope(Cell::new(0), work)
}

/// Counts one object. It does nothing outside of [`counting`].
pub(super) fn add(is_large: bool) {
    let weight = if is_large { SMALL_OBJECTS_MAX } else { 1 };
    let _ = READS.try_with(|reads| reads.set(reads.get().saturating_add(weight)));
}

/// Whether the reads so far include a large object, or many small ones.
pub(crate) fn are_costly() -> bool {
    let reads = READS.try_with(Cell::get);
    reads.is_ok_and(|reads| reads >= SMALL_OBJECTS_MAX)
}
