//! A simulated host's clocks and network identity, and the processes on it.
//!
//! Invariant: between two calls of [`Process::settle`] nothing of a process moves. A killed process is a dropped runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, EnterGuard, Runtime};

use crate::net::{HostId, Net};
use crate::os;

/// Times that a runtime goes idle before it counts as settled: timers fire in between.
const PARKS: u32 = 3;

/// What outlives the processes of a host.
pub struct Machine {
    /// Its place in the network.
    pub id: HostId,
    /// The network.
    pub net: Net,
    /// Its monotonic clock.
    pub local: Duration,
    /// Its wall clock, since the Unix epoch.
    pub wall: Duration,
    /// Millionths by which its clocks run fast.
    pub drift_ppm: i64,
}

impl Machine {
    /// Time passes, whether or not a process gets any of it.
    pub fn pass(&mut self, time: Duration) {
        let nanos = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let local = nanos + nanos * self.drift_ppm / 1_000_000;
        let local = Duration::from_nanos(u64::try_from(local).unwrap_or_default());
        self.local += local;
        self.wall += local;
    }

    /// Gives this thread the machine's clocks and network. Call it before any of its code runs or is dropped.
    pub fn enter(&self) {
        os::set_time(self.local, self.wall);
        corten_base::net::simulate(self.net.interface(self.id));
    }

    /// A new process without tasks. Connections to the previous one are reset.
    pub fn boot(&self) -> std::io::Result<Process> {
        self.enter();
        self.net.boot(self.id);
        let idle = Arc::new(IdleDetector::default());
        let parked = Arc::clone(&idle);
        let runtime = Builder::new_current_thread()
            .enable_time()
            .on_thread_park(move || parked.parked())
            .build()?;
        Ok(Process { idle, runtime })
    }
}

/// The tasks of one process.
pub struct Process {
    idle: Arc<IdleDetector>,
    runtime: Runtime,
}

impl Process {
    /// Lets the caller spawn tasks and make timers in this process.
    pub fn enter(&self) -> EnterGuard<'_> {
        self.runtime.enter()
    }

    /// Runs the tasks until all wait for time or for others.
    pub fn settle(&self) {
        self.runtime.block_on(self.idle.settle());
    }
}

/// Detects when a runtime is idle.
#[derive(Default)]
struct IdleDetector {
    parks: AtomicU32,
    waiting: Mutex<Option<Waker>>,
}

impl IdleDetector {
    fn parked(&self) {
        self.parks.fetch_add(1, Ordering::Relaxed);
        if let Some(waker) = self.waiting.lock().take() {
            waker.wake();
        }
    }

    async fn settle(&self) {
        let until = self.parks.load(Ordering::Relaxed) + PARKS;
        std::future::poll_fn(|cx| {
            if self.parks.load(Ordering::Relaxed) >= until {
                return Poll::Ready(());
            }
            *self.waiting.lock() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
