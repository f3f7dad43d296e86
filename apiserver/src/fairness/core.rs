//! API Priority and Fairness as a pure state machine, without clocks, tasks or sockets.
//!
//! A [`Classifier`] maps a request to a flow schema and its priority level. Each level has a share of the server's
//! seats and queues the excess fairly, so that a flooding flow delays only itself. Unused seats are lent to other
//! levels.
//!
//! The caller reports events and wakes the requests whose tickets are returned: [`Fairness::arrive`], then
//! [`Fairness::leave`] after execution or [`Fairness::cancel`] on timeout or disconnect, and [`Fairness::rebalance`]
//! every [`REBALANCE_PERIOD`]. Times are measured from any fixed epoch. Invariant: a dispatched ticket keeps its seats
//! until it leaves, and a queued ticket is either dispatched or cancelled.

pub mod classify;
pub mod dealer;
pub mod level;

mod demand;
mod queues;
mod retry_after;
mod shares;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_api::kinds::flowcontrol::mandatory;
use corten_json::Value;

use self::classify::{Classifier, Flow};
use self::demand::Demand;
use self::level::{Config, Discipline};
use self::queues::QueueSet;
use self::retry_after::RetryAfter;
use self::shares::{Bounds, Sharing};

/// How often seats are lent and taken back.
pub const REBALANCE_PERIOD: Duration = Duration::from_secs(10);
/// Upper limit on queuing time.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// A request may queue for its timeout divided by this.
const WAIT_PART: u32 = 4;

/// The maximum queuing time of a request with this timeout.
pub fn wait_max(timeout: Duration) -> Duration {
    (timeout / WAIT_PART).min(WAIT_MAX)
}

/// Identifies a queued or executing request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

/// The decision about an arriving request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request executes now.
    Run,
    /// The request is queued until its ticket is dispatched.
    Wait,
    /// The request is rejected and its ticket is void.
    Refuse(Rejection),
}

/// Why a request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// Its queue is full.
    QueueFull,
    /// The level has no queues and no seat left.
    ConcurrencyLimit,
    /// It was queued for too long; the caller detects this.
    TimedOut,
}

impl Rejection {
    /// The `reason` label in upstream's metrics.
    pub fn reason(self) -> &'static str {
        match self {
            Self::QueueFull => "queue-full",
            Self::ConcurrencyLimit => "concurrency-limit",
            Self::TimedOut => "time-out",
        }
    }
}

/// The result of [`Fairness::arrive`].
#[derive(Debug, PartialEq, Eq)]
pub struct Arrived {
    /// Identifies the request in later calls.
    pub ticket: Ticket,
    /// Whether the request runs, waits or is rejected.
    pub outcome: Outcome,
    /// Other requests that are dispatched now.
    pub started: Vec<Ticket>,
}

/// The result of [`Fairness::cancel`].
#[derive(Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// The request left its queue, and these requests are dispatched as a result.
    Left(Vec<Ticket>),
    /// The request was already dispatched, so [`Fairness::leave`] must be called.
    Running,
}

/// The state of all levels.
pub struct Fairness {
    /// Seats of the whole server.
    seats: u32,
    levels: BTreeMap<Arc<str>, Level>,
    tickets: HashMap<Ticket, Arc<str>>,
    next: u64,
    classifier: Arc<Classifier>,
}

struct Level {
    config: Config,
    /// False once its object is gone; it stays until its last request has left.
    wanted: bool,
    sharing: Sharing,
    queues: QueueSet,
    demand: Demand,
    rejections: RetryAfter,
}

impl Fairness {
    /// Starts with `seats` in total and only the mandatory schemas and levels.
    pub fn new(seats: u32, now: Duration) -> Self {
        let mut fairness = Self {
            seats,
            levels: BTreeMap::new(),
            tickets: HashMap::new(),
            next: 0,
            classifier: Arc::new(Classifier::new(&[], |_| false)),
        };
        // The queues are empty, so nothing is dispatched.
        fairness.configure(&[], &[], now);
        fairness
    }

    /// Replaces the FlowSchemas and PriorityLevelConfigurations, and returns the tickets dispatched as a result.
    ///
    /// Invalid levels and dangling schemas are ignored; missing mandatory objects are synthesized.
    pub fn configure(&mut self, schemas: &[Value], levels: &[Value], now: Duration) -> Vec<Ticket> {
        let parsed = levels.iter().filter_map(Config::parse);
        let mut configs: BTreeMap<Arc<str>, Config> = parsed
            .map(|config| (Arc::clone(&config.id.name), config))
            .collect();
        self.classifier = Arc::new(Classifier::new(schemas, |level| {
            configs.contains_key(level)
        }));
        for config in mandatory::levels().iter().filter_map(Config::parse) {
            let name = Arc::clone(&config.id.name);
            configs.entry(name).or_insert(config);
        }
        for (name, level) in &mut self.levels {
            level.wanted = configs.contains_key(name);
        }
        self.levels
            .retain(|_, level| level.wanted || !level.queues.is_idle());
        for (name, config) in configs {
            match self.levels.get_mut(&name) {
                Some(level) => level.reconfigure(config),
                None => {
                    self.levels.insert(name, Level::new(config, now));
                }
            }
        }
        self.share();
        self.rebalance(now)
    }

    /// The current classifier. It is immutable, so the caller can use it without its lock.
    pub fn classifier(&self) -> &Arc<Classifier> {
        &self.classifier
    }

    /// The maximum seats for one request of the flow. A wider request would block others while it waits.
    pub fn seats_max(&self, flow: &Flow) -> u32 {
        self.levels
            .get(&flow.level)
            .map_or(1, |level| level.sharing.seats_max(&level.config.discipline))
    }

    /// The level of that name.
    pub fn level(&self, name: &str) -> Option<&Config> {
        self.levels.get(name).map(|level| &level.config)
    }

    /// Dispatches, queues or rejects a request that needs `seats`.
    pub fn arrive(&mut self, flow: &Flow, seats: u32, now: Duration) -> Arrived {
        let ticket = Ticket(self.next);
        self.next += 1;
        let refuse = |rejection| Arrived {
            ticket,
            outcome: Outcome::Refuse(rejection),
            started: Vec::new(),
        };
        // The level may have gone since the flow was classified.
        let name = if self.levels.contains_key(&flow.level) {
            Arc::clone(&flow.level)
        } else {
            Arc::from(mandatory::CATCH_ALL)
        };
        let Some(level) = self.levels.get_mut(&name) else {
            return refuse(Rejection::ConcurrencyLimit);
        };
        let answer = level.queues.arrive(ticket, flow.hash, seats.max(1), now);
        level.record_demand(now);
        match answer {
            Err(rejection) => refuse(rejection),
            Ok(mut started) => {
                self.tickets.insert(ticket, name);
                let mine = started.iter().position(|started| *started == ticket);
                let outcome = match mine {
                    Some(i) => {
                        started.remove(i);
                        Outcome::Run
                    }
                    None => Outcome::Wait,
                };
                Arrived {
                    ticket,
                    outcome,
                    started,
                }
            }
        }
    }

    /// Releases a finished request's seats and returns the tickets dispatched as a result.
    pub fn leave(&mut self, ticket: Ticket, now: Duration) -> Vec<Ticket> {
        let Some(name) = self.tickets.remove(&ticket) else {
            return Vec::new();
        };
        let Some(level) = self.levels.get_mut(&name) else {
            return Vec::new();
        };
        let started = level.queues.leave(ticket, now);
        level.record_demand(now);
        if level.wanted || !level.queues.is_idle() {
            return started;
        }
        // A deleted level has drained: redistribute its seats.
        self.levels.remove(&name);
        self.share();
        self.rebalance(now)
    }

    /// Removes a request from its queue.
    pub fn cancel(&mut self, ticket: Ticket, now: Duration) -> Cancelled {
        let level = self
            .tickets
            .get(&ticket)
            .and_then(|name| self.levels.get_mut(name));
        let Some(level) = level else {
            return Cancelled::Left(Vec::new());
        };
        let Some(started) = level.queues.cancel(ticket, now) else {
            return Cancelled::Running;
        };
        level.record_demand(now);
        self.tickets.remove(&ticket);
        Cancelled::Left(started)
    }

    /// Counts a rejection and returns the `Retry-After` value in seconds.
    pub fn refuse(&mut self, flow: &Flow, now: Duration) -> u32 {
        self.levels
            .get_mut(&flow.level)
            .map_or(1, |level| level.rejections.record(now))
    }

    /// Redistributes seats between levels by their recent demand, and returns the tickets dispatched as a result.
    pub fn rebalance(&mut self, now: Duration) -> Vec<Ticket> {
        let bounds: Vec<Bounds> = self
            .levels
            .values_mut()
            .map(|level| {
                let stats = level.demand.take(now);
                level
                    .sharing
                    .bounds(&stats, level.config.discipline == Discipline::Exempt)
            })
            .collect();
        let total: u32 = self
            .levels
            .values()
            .map(|level| level.sharing.nominal)
            .sum();
        let limits = shares::lend(total, &bounds);
        let mut started = Vec::new();
        for (level, limit) in self.levels.values_mut().zip(limits) {
            started.extend(level.queues.set_limit(limit, now));
            level.record_demand(now);
        }
        started
    }

    /// Seats of a level as of the last balance: in use, waited for, and the limit.
    pub fn usage(&self, level: &str) -> Option<Usage> {
        self.levels.get(level).map(|level| Usage {
            running: level.queues.seats_running(),
            waiting: level.queues.seats_waiting(),
            limit: level.queues.limit(),
            nominal: level.sharing.nominal,
        })
    }

    /// The names of all levels.
    pub fn level_names(&self) -> impl Iterator<Item = &str> {
        self.levels.keys().map(AsRef::as_ref)
    }

    fn share(&mut self) {
        let sum: u64 = self
            .levels
            .values()
            .map(|level| u64::from(level.config.shares))
            .sum();
        for level in self.levels.values_mut() {
            level.sharing = Sharing::new(self.seats, sum, &level.config);
        }
    }
}

/// The seats of a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Seats of executing requests.
    pub running: u32,
    /// Seats of queued requests.
    pub waiting: u32,
    /// The current limit, after lending and borrowing; exempt levels ignore it.
    pub limit: u32,
    /// The nominal limit, derived from the level's shares.
    pub nominal: u32,
}

impl Level {
    fn new(config: Config, now: Duration) -> Self {
        Self {
            queues: QueueSet::new(config.discipline.clone(), now),
            config,
            wanted: true,
            sharing: Sharing::default(),
            demand: Demand::new(now),
            rejections: RetryAfter::default(),
        }
    }

    fn reconfigure(&mut self, config: Config) {
        self.queues.set_discipline(config.discipline.clone());
        self.config = config;
    }

    fn record_demand(&mut self, now: Duration) {
        let wanted = self.queues.seats_running() + self.queues.seats_waiting();
        self.demand.set(wanted, now);
    }
}
