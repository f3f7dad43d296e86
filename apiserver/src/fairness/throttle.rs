//! Watchers and lists take turns with everybody else: of thousands that are ready at once, a few go on at a time.
//!
//! The runtime runs what is ready in the order it came. With an event for each of 10,000 watchers, or fifty lists under way, a write had
//! to wait for all of them at each of its steps. Here they wait outside of the runtime's queue; watchers find more events to send
//! together when their turn comes.
//! A crowd also has no more than a share of the processors: writes take longer on a machine without a free one, however soon their turn
//! is. And with 100 changes a second for 1,000 watchers, sending one event at a time took all there was, and events came late.
//! Does not bound anything else, and costs a look at a counter while few are busy. Invariant: whoever waits is let on, in order.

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

/// Permits for watchers per CPU and scheduler round; an event costs 4 to 10 µs. With 64, writes next to 10,000 watchers
/// took 410 ms at p50 on two CPUs, and no more events were sent.
const WATCHERS_PER_CPU: usize = 8;
/// Permits for lists per CPU and scheduler round; a chunk costs about 50 µs. Up to this many lists run without queuing.
const LISTS_PER_CPU: usize = 2;
/// Processor time that a watcher's turn is taken to need: a small piece on its way through HTTP/2, TLS and the kernel.
const WATCHER_STEP_COST: Duration = Duration::from_micros(25);
/// A list is a long one from its turn of this number on: at about 3 MiB. The many short ones of nodes for their pods go on without a rest.
const LONG_LIST_STEPS: usize = 100;
/// What watchers may have of all processors, and lists of the time while more than [`LISTS`] long ones are under way. With half of it for
/// lists, the slowest hundredth of writes still took 1.0 to 1.4 times as long as without any.
const WATCHERS_SHARE: f64 = 0.25;
const LISTS_SHARE: f64 = 0.3;
/// So many seconds of that at once, after a quiet time: one event for thousands of watchers is sent without a rest.
const WATCHERS_BURST: f64 = 0.125;
const LISTS_BURST: f64 = 0.05;
/// What the runtime's clock tells apart.
const TICK: Duration = Duration::from_millis(1);

/// The number of CPUs that this process may use; at least 1.
pub(crate) fn available_cpus() -> usize {
    available_parallelism().map_or(1, |count| count.get())
}

/// The turns of one server.
#[derive(Debug)]
pub(crate) struct Throttle {
    permits: Semaphore,
    /// Turns for each round of the runtime.
    permits_per_round: usize,
    /// A task deals out new turns.
    refilling: AtomicBool,
    /// [`Share`]s that there are, and those of them that have taken [`LONG`] turns.
    participants: AtomicUsize,
    long: AtomicUsize,
    /// Seconds that there are for these turns.
    time: Mutex<TokenBucket>,
    /// What one turn takes of them; nothing: what a round with such turns took.
    step_cost: Option<Duration>,
}

/// Of one that takes many turns. While there are few, it only lets others go first: standing in line costs each list a fifth more.
#[derive(Debug)]
pub(crate) struct Participant {
    throttle: Arc<Throttle>,
    /// How many there were when it came.
    pub(crate) before: usize,
    steps: AtomicUsize,
}

impl Participant {
    /// Waits for the next turn.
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
    /// For all lists.
    pub(crate) fn of_lists(cpus: usize) -> Arc<Self> {
        let time = TokenBucket::new(LISTS_BURST, LISTS_SHARE, Instant::now());
        Arc::new(Self::new(LISTS_PER_CPU * cpus, time, None))
    }

    /// For all watchers.
    pub(crate) fn of_watchers(cpus: usize) -> Arc<Self> {
        let time = TokenBucket::new(WATCHERS_BURST, WATCHERS_SHARE, Instant::now());
        let cost = WATCHER_STEP_COST / u32::try_from(cpus).unwrap_or(u32::MAX);
        Arc::new(Self::new(WATCHERS_PER_CPU * cpus, time, Some(cost)))
    }

    /// So many turns for each round of the runtime.
    fn new(permits_per_round: usize, time: TokenBucket, step_cost: Option<Duration>) -> Self {
        Self {
            permits: Semaphore::new(permits_per_round),
            permits_per_round,
            refilling: AtomicBool::new(false),
            participants: AtomicUsize::new(0),
            long: AtomicUsize::new(0),
            time: Mutex::new(time),
            step_cost,
        }
    }

    /// For one that will take many turns.
    pub(crate) fn participant(self: &Arc<Self>) -> Participant {
        Participant {
            before: self.participants.fetch_add(1, Ordering::Relaxed),
            steps: AtomicUsize::new(0),
            throttle: Arc::clone(self),
        }
    }

    /// Waits for a turn. Cancel-safe: who stops waiting leaves the line.
    pub(crate) async fn acquire(self: &Arc<Self>) {
        let mut permit = std::pin::pin!(self.permits.acquire());
        let taken = match poll!(permit.as_mut()) {
            std::task::Poll::Ready(taken) => taken,
            std::task::Poll::Pending => {
                // Looked at only once it stands in line: so either it sees that nobody deals, or who deals sees it.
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

    /// Turns that were taken in this round.
    fn taken(&self) -> usize {
        self.permits_per_round
            .saturating_sub(self.permits.available_permits())
    }

    /// How long to rest after a round with so many turns.
    fn pause(&self, taken: usize, round: Duration) -> Duration {
        let taken = u32::try_from(taken).unwrap_or(u32::MAX);
        let spent = match self.step_cost {
            Some(cost) => cost.saturating_mul(taken),
            None if self.long.load(Ordering::Relaxed) > self.permits_per_round => round,
            None => return Duration::ZERO,
        };
        let mut time = self.time.lock();
        time.spend(spent.as_secs_f64(), Instant::now())
    }
}

/// Gives new turns after each round of the runtime, until a round leaves all of them.
async fn refill(throttle: Arc<Throttle>) {
    loop {
        let began = Instant::now();
        yield_now().await;
        let taken = throttle.taken();
        if taken > 0 {
            let pause = throttle.pause(taken, began.elapsed());
            // Shorter ones than the runtime's clock tells apart are collected.
            if pause >= TICK {
                tokio::time::sleep(pause).await;
            }
            throttle.permits.add_permits(taken);
            continue;
        }
        throttle.refilling.store(false, Ordering::SeqCst);
        // Some may have come to stand in line just before.
        if throttle.taken() == 0 || throttle.refilling.swap(true, Ordering::SeqCst) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPUS: usize = 2;
    const WATCHERS: usize = WATCHERS_PER_CPU * CPUS;
    const LISTS: usize = LISTS_PER_CPU * CPUS;

    /// Lets `watchers` take `each` turns, and gives the most turns that were taken between two looks of a bystander.
    async fn max_steps_between_polls(
        throttle: Arc<Throttle>,
        watchers: usize,
        each: usize,
    ) -> usize {
        let taken = Arc::new(AtomicUsize::new(0));
        let mut tasks = Vec::new();
        for _ in 0..watchers {
            let (participant, taken) = (throttle.participant(), Arc::clone(&taken));
            tasks.push(spawn("watcher", TaskKind::Background, async move {
                for _ in 0..each {
                    participant.acquire().await;
                    taken.fetch_add(1, Ordering::Relaxed);
                }
            }));
        }
        let (mut most, mut before) = (0, 0);
        while before < watchers * each {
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

    #[tokio::test]
    async fn thousands_of_watchers_held_up_each_step_of_a_write() {
        let most = max_steps_between_polls(Throttle::of_watchers(CPUS), 5000, 3).await;
        assert!(most <= 2 * WATCHERS, "{most} steps in one round");
    }

    #[tokio::test]
    async fn fifty_lists_held_up_each_step_of_a_write() {
        let most = max_steps_between_polls(Throttle::of_lists(CPUS), 50, 100).await;
        assert!(most <= 2 * LISTS, "{most} steps in one round");
    }

    #[tokio::test(start_paused = true)]
    async fn sending_each_event_alone_took_all_processors() {
        let throttle = Throttle::of_watchers(CPUS);
        let cost = throttle.step_cost.expect("a watcher's").as_secs_f64();
        let taken = Arc::new(AtomicUsize::new(0));
        for _ in 0..200 {
            let (throttle, taken) = (Arc::clone(&throttle), Arc::clone(&taken));
            spawn("watcher", TaskKind::Background, async move {
                loop {
                    throttle.acquire().await;
                    taken.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let spent = cost * f64::from(u32::try_from(taken.load(Ordering::Relaxed)).expect("few"));
        let allowed = 10.0 * WATCHERS_SHARE + WATCHERS_BURST;
        assert!((0.95..1.01).contains(&(spent / allowed)), "{spent} s");
    }

    /// How many times as long fifty lists of so many turns take as the work in them.
    async fn fifty_lists(steps: usize) -> f64 {
        const STEP: Duration = Duration::from_micros(200);
        let (throttle, began) = (Throttle::of_lists(CPUS), Instant::now());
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
    async fn writes_were_slower_while_lists_had_all_processors() {
        let long = fifty_lists(10 * LONG_LIST_STEPS).await;
        // A tenth of its turns makes a list a long one.
        let rested = long / (0.1 + 0.9 / LISTS_SHARE);
        assert!((0.95..1.05).contains(&rested), "{long}");
        let short = fifty_lists(LONG_LIST_STEPS - 1).await;
        assert!((1.0..1.01).contains(&short), "{short}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn nobody_waits_for_ever() {
        for watchers in [WATCHERS - 1, WATCHERS, WATCHERS + 1, 1000] {
            for _ in 0..50 {
                max_steps_between_polls(Throttle::of_watchers(CPUS), watchers, 3).await;
            }
        }
    }
}
