//! Where slow writes were while their callers waited: in the log, on their way to the others, in the tables.
//!
//! Keeps the times of the last rounds of this member's log and tables, and decides nothing. Invariant: the stages of a write follow
//! one another without gaps, so that their sum is what its caller has waited.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use corten_base::admin::AdminServer;
use corten_base::clock::{Clock as _, SystemClock};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use super::log_limiter::LogLimiter;

/// A write that takes longer is slow: where etcd begins to warn as well (its `--warning-apply-duration`).
const SLOW: Duration = Duration::from_millis(100);
/// Rounds that are remembered: some seconds of a busy member.
const BATCHES_MAX: usize = 4096;

/// What the writer of the log, the tables' thread and those who wait share.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteLatency(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    log: Mutex<Batches>,
    tables: Mutex<Batches>,
    line: Mutex<LogLimiter>,
    slow: Counter,
    seconds: Family<Stage, Counter<f64, AtomicU64>>,
}

/// `stage`: where the time went.
type Stage = [(&'static str, &'static str); 1];

/// Entries that were dealt with together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Batch {
    /// Index of the last one.
    upto: u64,
    began: Instant,
    ended: Instant,
}

/// The last rounds, by index.
#[derive(Debug, Default)]
struct Batches(VecDeque<Batch>);

impl Batches {
    fn add(&mut self, batch: Batch) {
        match self.0.back() {
            // Nothing but votes.
            Some(last) if last.upto == batch.upto => return,
            // Entries were given up, and others have their places.
            Some(last) if last.upto > batch.upto => self.0.clear(),
            _ => {}
        }
        if self.0.len() == BATCHES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(batch);
    }

    fn of(&self, index: u64) -> Option<Batch> {
        let at = self.0.partition_point(|batch| batch.upto < index);
        // What was before the first one that is remembered may have been in any.
        let is_known = at > 0 || self.0.len() < BATCHES_MAX;
        self.0.get(at).filter(|_| is_known).copied()
    }
}

impl WriteLatency {
    /// The log has written entries up to one of that index.
    pub(crate) fn logged(&self, upto: u64, began: Instant) {
        self.add(&self.0.log, upto, began);
    }

    /// The tables have taken entries up to one of that index, and nobody was answered yet.
    pub(crate) fn applied(&self, upto: u64, began: Instant) {
        self.add(&self.0.tables, upto, began);
    }

    fn add(&self, batches: &Mutex<Batches>, upto: u64, began: Instant) {
        let ended = SystemClock.now();
        let batch = Batch { upto, began, ended };
        batches.lock().add(batch);
    }

    /// A write has come to its end for the caller, who had asked for it at `asked`.
    pub(crate) fn answered(&self, index: u64, asked: Instant) {
        let now = SystemClock.now();
        let took = now.saturating_duration_since(asked);
        if took < SLOW {
            return;
        }
        self.0.slow.inc();
        let (log, tables) = (self.0.log.lock().of(index), self.0.tables.lock().of(index));
        // Others may have agreed on it while this member's log is still at it: such a write is only counted.
        let (Some(log), Some(tables)) = (log, tables) else {
            return;
        };
        let stages = stages(asked, log, tables, now);
        for (stage, took) in stages {
            let seconds = self.0.seconds.get_or_create(&[("stage", stage)]);
            seconds.inc_by(took.as_secs_f64());
        }
        if let Some(others) = self.0.line.lock().due(now) {
            let [queue, log, agreement, tables, answer] = stages.map(|(_, took)| took);
            tracing::warn!(
                ?took,
                ?queue,
                ?log,
                ?agreement,
                ?tables,
                ?answer,
                others,
                index,
                "slow write"
            );
        }
    }

    pub(crate) fn register(&self, admin: &AdminServer) {
        admin.with_registry(|registry| {
            registry.register(
                "corten_store_slow_writes",
                "Writes of this member's clients that took 100 ms or more",
                self.0.slow.clone(),
            );
            registry.register(
                "corten_store_slow_writes_seconds",
                "Time of slow writes by stage: queue (before the WAL), log (write and fsync), agreement (commit), tables (apply), answer (response)",
                self.0.seconds.clone(),
            );
        });
    }
}

/// What each stage has taken. The others may have agreed on an entry before this member's own log had it: then the log took no
/// longer than until the tables began.
fn stages(
    asked: Instant,
    log: Batch,
    tables: Batch,
    answered: Instant,
) -> [(&'static str, Duration); 5] {
    let mut ends = [log.began, log.ended, tables.began, tables.ended, answered];
    for at in (1..ends.len()).rev() {
        ends[at - 1] = ends[at - 1].min(ends[at]);
    }
    let names = ["queue", "log", "agreement", "tables", "answer"];
    let mut from = asked;
    std::array::from_fn(|at| {
        let took = ends[at].saturating_duration_since(from);
        from = from.max(ends[at]);
        (names[at], took)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(upto: u64, zero: Instant, began: u64, ended: u64) -> Batch {
        Batch {
            upto,
            began: zero + Duration::from_millis(began),
            ended: zero + Duration::from_millis(ended),
        }
    }

    fn millis(asked: u64, log: (u64, u64), tables: (u64, u64), answered: u64) -> [u128; 5] {
        let zero = SystemClock.now();
        let at = |millis| zero + Duration::from_millis(millis);
        let log = batch(1, zero, log.0, log.1);
        let tables = batch(1, zero, tables.0, tables.1);
        stages(at(asked), log, tables, at(answered)).map(|(_, took)| took.as_millis())
    }

    #[test]
    fn the_stages_of_a_write_are_all_of_its_time() {
        assert_eq!(millis(10, (20, 50), (60, 100), 105), [10, 30, 10, 40, 5]);
        // Others had it first: the log was still at work when the tables began.
        assert_eq!(millis(10, (20, 90), (60, 100), 105), [10, 40, 0, 40, 5]);
        // Asked of a follower, whose log took it before the answer of the leader came back.
        assert_eq!(millis(10, (20, 50), (60, 100), 300), [10, 30, 10, 40, 200]);
        // The log was at work when the write came: it joined what was queued.
        assert_eq!(millis(30, (20, 50), (60, 100), 105), [0, 20, 10, 40, 5]);
    }

    #[test]
    fn the_round_of_an_entry_is_found_while_it_is_remembered() {
        let zero = SystemClock.now();
        let mut batches = Batches::default();
        assert_eq!(batches.of(1), None);
        for upto in [5, 9] {
            batches.add(batch(upto, zero, upto, upto));
        }
        // A vote was written.
        batches.add(batch(9, zero, 100, 100));
        let upto = |batches: &Batches, index| batches.of(index).map(|batch| batch.upto);
        assert_eq!(upto(&batches, 5), Some(5));
        assert_eq!(upto(&batches, 6), Some(9));
        assert_eq!(batches.of(9), Some(batch(9, zero, 9, 9)));
        assert_eq!(upto(&batches, 10), None);
        // Entries from 7 on were given up.
        batches.add(batch(8, zero, 200, 200));
        assert_eq!(upto(&batches, 9), None);
        for index in 0..BATCHES_MAX as u64 {
            batches.add(batch(10 + index, zero, 0, 0));
        }
        assert_eq!(batches.0.len(), BATCHES_MAX);
        assert_eq!(upto(&batches, 10), None, "it may have been earlier");
        assert_eq!(upto(&batches, 11), Some(11));
    }
}
