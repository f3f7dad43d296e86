//! The age of the WAL write in flight. A system call that never returns appears in no histogram.
//!
//! Invariant: the reported age is that of the one batch being written now.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::clock::{Clock as _, SystemClock};
use parking_lot::Mutex;

/// Smoothing divisor of the moving average.
const INERTIA: u32 = 8;

/// Shared by the writer and those who watch it.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightIo(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    since: Option<Instant>,
    usual: Duration,
}

impl InFlightIo {
    pub(crate) fn begin(&self) {
        self.0.lock().since = Some(SystemClock.now());
    }

    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        if let Some(since) = state.since.take() {
            let took = SystemClock.now().saturating_duration_since(since);
            state.usual = (state.usual * (INERTIA - 1) + took) / INERTIA;
        }
    }

    /// How long the batch that is being written has taken so far.
    pub(crate) fn lasts(&self) -> Duration {
        let since = self.0.lock().since;
        since.map_or(Duration::ZERO, |since| {
            SystemClock.now().saturating_duration_since(since)
        })
    }

    /// Moving average of the time per batch.
    pub(crate) fn usual(&self) -> Duration {
        self.0.lock().usual
    }
}
