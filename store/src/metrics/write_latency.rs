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

use super::log_limiter::Seldom;

/// A write that takes longer is slow: where etcd begins to warn as well (its `--warning-apply-duration`).
const SLOW: Duration = Duration::from_millis(100);
/// Rounds that are remembered: some seconds of a busy member.
const ROUNDS: usize = 4096;

/// What the writer of the log, the tables' thread and those who wait share.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trail(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    log: Mutex<Rounds>,
    tables: Mutex<Rounds>,
    line: Mutex<Seldom>,
    slow: Counter,
    seconds: Family<Stage, Counter<f64, AtomicU64>>,
}

/// `stage`: where the time went.
type Stage = [(&'static str, &'static str); 1];

/// Entries that were dealt with together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Round {
    /// Index of the last one.
    upto: u64,
    began: Instant,
    ended: Instant,
}

/// The last rounds, by index.
#[derive(Debug, Default)]
struct Rounds(VecDeque<Round>);

impl Rounds {
    fn add(&mut self, round: Round) {
        match self.0.back() {
            // Nothing but votes.
            Some(last) if last.upto == round.upto => return,
            // Entries were given up, and others have their places.
            Some(last) if last.upto > round.upto => self.0.clear(),
            _ => {}
        }
        if self.0.len() == ROUNDS {
            self.0.pop_front();
        }
        self.0.push_back(round);
    }

    fn of(&self, index: u64) -> Option<Round> {
        let at = self.0.partition_point(|round| round.upto < index);
        // What was before the first one that is remembered may have been in any.
        let is_known = at > 0 || self.0.len() < ROUNDS;
        self.0.get(at).filter(|_| is_known).copied()
    }
}

impl Trail {
    /// The log has written entries up to one of that index.
    pub(crate) fn logged(&self, upto: u64, began: Instant) {
        self.add(&self.0.log, upto, began);
    }

    /// The tables have taken entries up to one of that index, and nobody was answered yet.
    pub(crate) fn applied(&self, upto: u64, began: Instant) {
        self.add(&self.0.tables, upto, began);
    }

    fn add(&self, rounds: &Mutex<Rounds>, upto: u64, began: Instant) {
        let ended = SystemClock.now();
        let round = Round { upto, began, ended };
        rounds.lock().add(round);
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
                "a write was slow"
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
                "Where the time of slow writes went: before the log took them, its write and sync, until a majority had them, the tables, the answer",
                self.0.seconds.clone(),
            );
        });
    }
}

/// What each stage has taken. The others may have agreed on an entry before this member's own log had it: then the log took no
/// longer than until the tables began.
fn stages(
    asked: Instant,
    log: Round,
    tables: Round,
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

    fn round(upto: u64, zero: Instant, began: u64, ended: u64) -> Round {
        Round {
            upto,
            began: zero + Duration::from_millis(began),
            ended: zero + Duration::from_millis(ended),
        }
    }

    fn millis(asked: u64, log: (u64, u64), tables: (u64, u64), answered: u64) -> [u128; 5] {
        let zero = SystemClock.now();
        let at = |millis| zero + Duration::from_millis(millis);
        let log = round(1, zero, log.0, log.1);
        let tables = round(1, zero, tables.0, tables.1);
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
        let mut rounds = Rounds::default();
        assert_eq!(rounds.of(1), None);
        for upto in [5, 9] {
            rounds.add(round(upto, zero, upto, upto));
        }
        // A vote was written.
        rounds.add(round(9, zero, 100, 100));
        let upto = |rounds: &Rounds, index| rounds.of(index).map(|round| round.upto);
        assert_eq!(upto(&rounds, 5), Some(5));
        assert_eq!(upto(&rounds, 6), Some(9));
        assert_eq!(rounds.of(9), Some(round(9, zero, 9, 9)));
        assert_eq!(upto(&rounds, 10), None);
        // Entries from 7 on were given up.
        rounds.add(round(8, zero, 200, 200));
        assert_eq!(upto(&rounds, 9), None);
        for index in 0..ROUNDS as u64 {
            rounds.add(round(10 + index, zero, 0, 0));
        }
        assert_eq!(rounds.0.len(), ROUNDS);
        assert_eq!(upto(&rounds, 10), None, "it may have been earlier");
        assert_eq!(upto(&rounds, 11), Some(11));
    }
}
