//! A cooperative throttle for lists, which protects the latency of writes.
//!
//! Tokio runs ready tasks in FIFO order, so with fifty lists in progress a write would wait for all of them at each
//! await. The throttle makes lists wait for a permit outside the run queue, and lets a few proceed per scheduler round.
//! When other work makes the rounds long, more lists proceed per round.
//!
//! A token bucket limits the share of time that lists get, because writes slow down when no CPU is idle. Under light
//! load the throttle costs one counter check.
//!
//! Invariant: permits are granted in FIFO order and no waiter starves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::available_parallelism;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use corten_base::tokens::TokenBucket;
use futures::poll;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

/// How many list responses per CPU may produce a chunk in one round of Tokio's scheduler. A chunk costs about 50 µs. Up
/// to this many concurrent lists per CPU run without queuing.
const LISTS_PER_CPU: usize = 2;
/// The most time that the list throttle attributes to producing one chunk of a list response. If a round of Tokio's
/// scheduler takes longer than its chunks can account for, the remaining time is attributed to other work.
const STEP_MAX: Duration = Duration::from_micros(250);
/// The number of chunks (about 3 MiB in total) after which the list throttle counts a list response as long. Only long
/// lists make the throttle pause. Short lists, such as the pods of one node, never do.
const LONG_LIST_STEPS: usize = 100;
/// The fraction of wall time that list responses may use while more long lists are in progress than the throttle lets
/// run in one scheduler round. The rest is left free to keep writes fast. With a fraction of 0.5, the p99 latency of
/// writes was still 1.0 to 1.4 times their latency without lists.
const LISTS_SHARE: f64 = 0.3;
/// The burst size of the token bucket that limits the time spent on list responses.
const LISTS_BURST: Duration = Duration::from_millis(50);
/// Resolution of tokio's timer.
pub(crate) const TICK: Duration = Duration::from_millis(1);

/// The number of CPUs that this process may use; at least 1.
pub(crate) fn available_cpus() -> usize {
    available_parallelism().map_or(1, |count| count.get())
}

/// Limits how fast an API server produces list responses, so that many concurrent lists do not delay writes. All list
/// responses of the server share one throttle.
#[derive(Debug)]
pub(crate) struct Throttle {
    permits: Semaphore,
    /// How many steps of list responses the throttle permits in one round of an otherwise idle Tokio scheduler.
    permits_per_round: usize,
    /// Whether the task that refills the throttle's permits after each scheduler round is running.
    refilling: AtomicBool,
    /// The number of [`Participant`]s, which are the list responses in progress. The field `long` counts those that
    /// have taken [`LONG_LIST_STEPS`] steps.
    participants: AtomicUsize,
    long: AtomicUsize,
    /// The token bucket of the time that list responses may use, in seconds.
    time: Mutex<TokenBucket>,
}

/// A list response that is registered with the throttle, and asks the throttle before it produces each chunk. While few
/// lists are in progress, it only yields to the scheduler instead of queuing for a permit, because queuing makes a list
/// 20% more expensive.
#[derive(Debug)]
pub(crate) struct Participant {
    throttle: Arc<Throttle>,
    /// How many other list responses were registered with the throttle when this one started.
    pub(crate) before: usize,
    steps: AtomicUsize,
}

impl Participant {
    /// Waits until the throttle lets this list response produce its next chunk.
    pub(crate) async fn acquire(&self) {
        if self.steps.fetch_add(1, Ordering::Relaxed) + 1 == LONG_LIST_STEPS {
            self.throttle.long.fetch_add(1, Ordering::Relaxed);
        }
        if self.throttle.participants.load(Ordering::Relaxed) > self.throttle.permits_per_round {
            self.throttle.acquire().await;
        } else {
            yield_now().await;
        }
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.throttle.participants.fetch_sub(1, Ordering::Relaxed);
        if self.steps.load(Ordering::Relaxed) >= LONG_LIST_STEPS {
            self.throttle.long.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Throttle {
    /// The throttle for lists on `cpus` CPUs (at least 1).
    #[expect(
        clippy::disallowed_methods,
        reason = "a permit is held for one short step of a list"
    )]
    pub(crate) fn of_lists(cpus: usize) -> Arc<Self> {
        let time = TokenBucket::new(LISTS_BURST.as_secs_f64(), LISTS_SHARE, Instant::now());
        Arc::new(Self {
            permits: Semaphore::new(LISTS_PER_CPU * cpus),
            permits_per_round: LISTS_PER_CPU * cpus,
            refilling: AtomicBool::new(false),
            participants: AtomicUsize::new(0),
            long: AtomicUsize::new(0),
            time: Mutex::new(time),
        })
    }

    /// Registers a list response with the throttle. The response must use the returned `Participant` to wait before it
    /// produces each chunk.
    pub(crate) fn participant(self: &Arc<Self>) -> Participant {
        Participant {
            before: self.participants.fetch_add(1, Ordering::Relaxed),
            steps: AtomicUsize::new(0),
            throttle: Arc::clone(self),
        }
    }

    /// Waits for a permit. Cancel-safe.
    pub(crate) async fn acquire(self: &Arc<Self>) {
        let mut permit = std::pin::pin!(self.permits.acquire());
        let taken = match poll!(permit.as_mut()) {
            std::task::Poll::Ready(taken) => taken,
            std::task::Poll::Pending => {
                // The flag is checked after this task has queued for a permit. Either this task starts the refill task,
                // or the refill task that is already running sees this waiter.
                if !self.refilling.swap(true, Ordering::SeqCst) {
                    spawn("throttle", TaskKind::Background, refill(Arc::clone(self)));
                }
                permit.await
            }
        };
        if let Ok(taken) = taken {
            taken.forget();
        }
    }

    /// The number of permits that were used in the current scheduler round.
    fn taken(&self) -> usize {
        self.permits_per_round
            .saturating_sub(self.permits.available_permits())
    }

    /// Charges `spent`, the time that list responses just worked, to the token bucket, and returns how long lists must
    /// pause. Returns zero unless there are more long lists than permits per round.
    fn pause(&self, spent: Duration) -> Duration {
        if self.long.load(Ordering::Relaxed) <= self.permits_per_round {
            return Duration::ZERO;
        }
        self.time.lock().spend(spent.as_secs_f64(), Instant::now())
    }

    /// Adds `permits` permits, but discards unused permits beyond the number for one scheduler round. Returns how many
    /// of the new permits were kept.
    fn grant(&self, permits: usize) -> usize {
        self.permits.add_permits(permits);
        let available = self.permits.available_permits();
        permits.saturating_sub(
            self.permits
                .forget_permits(available.saturating_sub(self.permits_per_round)),
        )
    }
}

/// Refills the permits after each scheduler round, until a round uses none.
async fn refill(throttle: Arc<Throttle>) {
    let mut additional = 0;
    loop {
        let began = Instant::now();
        yield_now().await;
        let taken = throttle.taken();
        let round = began.elapsed();
        if taken > 0 {
            let steps = u32::try_from(taken + additional).unwrap_or(u32::MAX);
            let spent = round.min(STEP_MAX.saturating_mul(steps));
            let pause = throttle.pause(spent);
            // A pause shorter than the timer's resolution is skipped. The debt stays in the token bucket and adds to a
            // later pause.
            if pause >= TICK {
                tokio::time::sleep(pause).await;
            }
            let due = (round - spent).mul_f64(LISTS_SHARE).min(LISTS_BURST);
            let due = usize::try_from(due.as_micros() / STEP_MAX.as_micros()).unwrap_or_default();
            additional = throttle.grant(taken + due).saturating_sub(taken);
            continue;
        }
        throttle.refilling.store(false, Ordering::SeqCst);
        // Check for waiters again after clearing `refilling`. A list may have queued for a permit just before, while
        // the flag was still set, and so have started no refill task of its own.
        if throttle.taken() == 0 || throttle.refilling.swap(true, Ordering::SeqCst) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPUS: usize = 2;
    const LISTS: usize = LISTS_PER_CPU * CPUS;

    /// Runs `lists` throttled tasks that take `each` steps each, beside one task that is not throttled. Returns the
    /// largest number of their steps that ran between two polls of the unthrottled task.
    async fn max_steps_between_polls(throttle: Arc<Throttle>, lists: usize, each: usize) -> usize {
        let taken = Arc::new(AtomicUsize::new(0));
        let mut tasks = Vec::new();
        for _ in 0..lists {
            let participant = throttle.participant();
            let taken = Arc::clone(&taken);
            tasks.push(spawn("list", TaskKind::Background, async move {
                for _ in 0..each {
                    participant.acquire().await;
                    taken.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
        let mut most = 0;
        let mut before = 0;
        while before < lists * each {
            yield_now().await;
            let now = taken.load(Ordering::Relaxed);
            most = most.max(now - before);
            before = now;
        }
        for task in tasks {
            task.await.expect("no panic");
        }
        most
    }

    #[tokio::test(start_paused = true)]
    async fn few_lists_run_per_scheduler_round() {
        let most = max_steps_between_polls(Throttle::of_lists(CPUS), 50, 100).await;
        assert!(most <= 2 * LISTS, "{most} steps in one round");
    }

    #[tokio::test(start_paused = true)]
    async fn lists_get_their_share_however_long_the_rounds_are() {
        const ROUND: Duration = Duration::from_millis(50);
        let throttle = Throttle::of_lists(CPUS);
        let taken = Arc::new(AtomicUsize::new(0));
        for _ in 0..200 {
            let participant = throttle.participant();
            let taken = Arc::clone(&taken);
            spawn("list", TaskKind::Background, async move {
                loop {
                    participant.acquire().await;
                    taken.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..100 {
            tokio::time::advance(ROUND).await;
        }
        let spent = STEP_MAX * u32::try_from(taken.load(Ordering::Relaxed)).expect("few");
        let share = spent.div_duration_f64(100 * ROUND);
        assert!((LISTS_SHARE / 2.0..LISTS_SHARE).contains(&share), "{share}");
    }

    /// Simulates fifty throttled list responses of `steps` chunks each, and returns the elapsed time divided by the
    /// time that they spent working.
    async fn fifty_lists(steps: usize) -> f64 {
        const STEP: Duration = Duration::from_micros(200);
        let throttle = Throttle::of_lists(CPUS);
        let began = Instant::now();
        let lists = (0..50).map(|_| {
            let participant = throttle.participant();
            spawn("list", TaskKind::Background, async move {
                for _ in 0..steps {
                    participant.acquire().await;
                    tokio::time::advance(STEP).await;
                }
            })
        });
        for list in lists.collect::<Vec<_>>() {
            list.await.expect("no panic");
        }
        let worked = STEP * u32::try_from(50 * steps).expect("few");
        began.elapsed().div_duration_f64(worked)
    }

    #[tokio::test(start_paused = true)]
    async fn long_lists_stay_within_their_time_share() {
        let long = fifty_lists(10 * LONG_LIST_STEPS).await;
        // Compare with the expected slowdown. The first tenth of each list's steps runs without pauses, because the
        // list does not count as long yet. The rest gets only `LISTS_SHARE` of the time.
        let rested = long / (0.1 + 0.9 / LISTS_SHARE);
        assert!((0.95..1.05).contains(&rested), "{long}");
        let short = fifty_lists(LONG_LIST_STEPS - 1).await;
        assert!((1.0..1.01).contains(&short), "{short}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_waiter_starves() {
        for lists in [LISTS - 1, LISTS, LISTS + 1, 1000] {
            for _ in 0..50 {
                max_steps_between_polls(Throttle::of_lists(CPUS), lists, 3).await;
            }
        }
    }
}
