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
const WATCHERS_TURN: Duration = Duration::from_micros(25);
/// A list is a long one from its turn of this number on: at about 3 MiB. The many short ones of nodes for their pods go on without a rest.
const LONG: usize = 100;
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
pub(crate) struct Pace {
    turns: Semaphore,
    /// Turns for each round of the runtime.
    each_round: usize,
    /// A task deals out new turns.
    dealing: AtomicBool,
    /// [`Share`]s that there are, and those of them that have taken [`LONG`] turns.
    shares: AtomicUsize,
    long: AtomicUsize,
    /// Seconds that there are for these turns.
    time: Mutex<TokenBucket>,
    /// What one turn takes of them; nothing: what a round with such turns took.
    turn: Option<Duration>,
}

/// Of one that takes many turns. While there are few, it only lets others go first: standing in line costs each list a fifth more.
#[derive(Debug)]
pub(crate) struct Share {
    pace: Arc<Pace>,
    /// How many there were when it came.
    pub(crate) before: usize,
    turns: AtomicUsize,
}

impl Share {
    /// Waits for the next turn.
    pub(crate) async fn turn(&self) {
        if self.turns.fetch_add(1, Ordering::Relaxed) + 1 == LONG {
            self.pace.long.fetch_add(1, Ordering::Relaxed);
        }
        if self.pace.shares.load(Ordering::Relaxed) > self.pace.each_round {
            self.pace.turn().await;
        } else {
            yield_now().await;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.pace.shares.fetch_sub(1, Ordering::Relaxed);
        if self.turns.load(Ordering::Relaxed) >= LONG {
            self.pace.long.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Pace {
    /// For all lists.
    pub(crate) fn of_lists(cpus: usize) -> Arc<Self> {
        let time = TokenBucket::new(LISTS_BURST, LISTS_SHARE, Instant::now());
        Arc::new(Self::new(LISTS_PER_CPU * cpus, time, None))
    }

    /// For all watchers.
    pub(crate) fn of_watchers(cpus: usize) -> Arc<Self> {
        let time = TokenBucket::new(WATCHERS_BURST, WATCHERS_SHARE, Instant::now());
        let turn = WATCHERS_TURN / u32::try_from(cpus).unwrap_or(u32::MAX);
        Arc::new(Self::new(WATCHERS_PER_CPU * cpus, time, Some(turn)))
    }

    /// So many turns for each round of the runtime.
    fn new(each_round: usize, time: TokenBucket, turn: Option<Duration>) -> Self {
        Self {
            turns: Semaphore::new(each_round),
            each_round,
            dealing: AtomicBool::new(false),
            shares: AtomicUsize::new(0),
            long: AtomicUsize::new(0),
            time: Mutex::new(time),
            turn,
        }
    }

    /// For one that will take many turns.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share {
            before: self.shares.fetch_add(1, Ordering::Relaxed),
            turns: AtomicUsize::new(0),
            pace: Arc::clone(self),
        }
    }

    /// Waits for a turn. Cancel-safe: who stops waiting leaves the line.
    pub(crate) async fn turn(self: &Arc<Self>) {
        let mut turn = std::pin::pin!(self.turns.acquire());
        let taken = match poll!(turn.as_mut()) {
            std::task::Poll::Ready(taken) => taken,
            std::task::Poll::Pending => {
                // Looked at only once it stands in line: so either it sees that nobody deals, or who deals sees it.
                if !self.dealing.swap(true, Ordering::SeqCst) {
                    spawn("pace", TaskKind::Background, deal(Arc::clone(self)));
                }
                turn.await
            }
        };
        if let Ok(taken) = taken {
            taken.forget();
        }
    }

    /// Turns that were taken in this round.
    fn taken(&self) -> usize {
        self.each_round
            .saturating_sub(self.turns.available_permits())
    }

    /// How long to rest after a round with so many turns.
    fn rest(&self, taken: usize, round: Duration) -> Duration {
        let taken = u32::try_from(taken).unwrap_or(u32::MAX);
        let spent = match self.turn {
            Some(turn) => turn.saturating_mul(taken),
            None if self.long.load(Ordering::Relaxed) > self.each_round => round,
            None => return Duration::ZERO,
        };
        let mut time = self.time.lock();
        time.spend(spent.as_secs_f64(), Instant::now())
    }
}

/// Gives new turns after each round of the runtime, until a round leaves all of them.
async fn deal(pace: Arc<Pace>) {
    loop {
        let began = Instant::now();
        yield_now().await;
        let taken = pace.taken();
        if taken > 0 {
            let rest = pace.rest(taken, began.elapsed());
            // Shorter ones than the runtime's clock tells apart are collected.
            if rest >= TICK {
                tokio::time::sleep(rest).await;
            }
            pace.turns.add_permits(taken);
            continue;
        }
        pace.dealing.store(false, Ordering::SeqCst);
        // Some may have come to stand in line just before.
        if pace.taken() == 0 || pace.dealing.swap(true, Ordering::SeqCst) {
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
    async fn most_between_looks(pace: Arc<Pace>, watchers: usize, each: usize) -> usize {
        let taken = Arc::new(AtomicUsize::new(0));
        let mut tasks = Vec::new();
        for _ in 0..watchers {
            let (share, taken) = (pace.share(), Arc::clone(&taken));
            tasks.push(spawn("watcher", TaskKind::Background, async move {
                for _ in 0..each {
                    share.turn().await;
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
        let most = most_between_looks(Pace::of_watchers(CPUS), 5000, 3).await;
        assert!(most <= 2 * WATCHERS, "{most} turns at once");
    }

    #[tokio::test]
    async fn fifty_lists_held_up_each_step_of_a_write() {
        let most = most_between_looks(Pace::of_lists(CPUS), 50, 100).await;
        assert!(most <= 2 * LISTS, "{most} turns at once");
    }

    #[tokio::test(start_paused = true)]
    async fn sending_each_event_alone_took_all_processors() {
        let pace = Pace::of_watchers(CPUS);
        let turn = pace.turn.expect("a watcher's").as_secs_f64();
        let taken = Arc::new(AtomicUsize::new(0));
        for _ in 0..200 {
            let (pace, taken) = (Arc::clone(&pace), Arc::clone(&taken));
            spawn("watcher", TaskKind::Background, async move {
                loop {
                    pace.turn().await;
                    taken.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let spent = turn * f64::from(u32::try_from(taken.load(Ordering::Relaxed)).expect("few"));
        let allowed = 10.0 * WATCHERS_SHARE + WATCHERS_BURST;
        assert!((0.95..1.01).contains(&(spent / allowed)), "{spent} s");
    }

    /// How many times as long fifty lists of so many turns take as the work in them.
    async fn fifty_lists(turns: usize) -> f64 {
        const TURN: Duration = Duration::from_micros(200);
        let (pace, began) = (Pace::of_lists(CPUS), Instant::now());
        let lists = (0..50).map(|_| {
            let share = pace.share();
            spawn("list", TaskKind::Background, async move {
                for _ in 0..turns {
                    share.turn().await;
                    tokio::time::advance(TURN).await;
                }
            })
        });
        for list in lists.collect::<Vec<_>>() {
            list.await.expect("no panic");
        }
        let worked = TURN * u32::try_from(50 * turns).expect("few");
        began.elapsed().div_duration_f64(worked)
    }

    #[tokio::test(start_paused = true)]
    async fn writes_were_slower_while_lists_had_all_processors() {
        let long = fifty_lists(10 * LONG).await;
        // A tenth of its turns makes a list a long one.
        let rested = long / (0.1 + 0.9 / LISTS_SHARE);
        assert!((0.95..1.05).contains(&rested), "{long}");
        let short = fifty_lists(LONG - 1).await;
        assert!((1.0..1.01).contains(&short), "{short}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn nobody_waits_for_ever() {
        for watchers in [WATCHERS - 1, WATCHERS, WATCHERS + 1, 1000] {
            for _ in 0..50 {
                most_between_looks(Pace::of_watchers(CPUS), watchers, 3).await;
            }
        }
    }
}
