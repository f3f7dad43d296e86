//! The data of an upgrade: what the operator requests, how far it is, and what each host reports.
//!
//! These types are a wire format between two neighbouring releases. Invariant: fields are only added, with defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::cluster::roles::Role;
use crate::host::release::Version;
use crate::host::units::Unit;

/// The order of an upgrade; a rollback reverses it. No role is ever newer than the one that it is a client of.
pub const ORDER: [Unit; 7] = [
    Unit::Host,
    Unit::Role(Role::Store),
    Unit::Role(Role::Apiserver),
    Unit::Role(Role::Controllers),
    Unit::Role(Role::Scheduler),
    Unit::Role(Role::NodeAgent),
    Unit::Role(Role::Proxy),
];

/// The units that a worker can have.
const WORKER_UNITS: [Unit; 3] = [
    Unit::Host,
    Unit::Role(Role::NodeAgent),
    Unit::Role(Role::Proxy),
];
/// A worker's reasons are copied into the ConfigMap, whose size is limited, and printed on terminals.
const REASON_CHARS_MAX: usize = 1000;

/// What the operator asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The release that all hosts are to run.
    pub version: Version,
    /// No further step starts, and the soak does not expire.
    pub paused: bool,
    /// What follows a failed step.
    pub on_failure: OnFailure,
    /// How long a rollback stays possible after the last step.
    pub soak: Duration,
    /// How long a restarted unit must stay healthy; `None` for each unit's default.
    pub min_ready: Option<Duration>,
    /// How long a restarted unit may take to become healthy.
    pub ready_timeout: Duration,
    /// Share of the hosts whose agent or proxy restarts at once, after the first; 1 to 100.
    pub batch_percent: usize,
}

impl Request {
    /// A request with the default settings.
    pub fn new(version: Version) -> Self {
        Self {
            version,
            paused: false,
            on_failure: OnFailure::Rollback,
            soak: Duration::from_secs(24 * 3600),
            min_ready: None,
            ready_timeout: Duration::from_secs(45),
            batch_percent: 10,
        }
    }
}

/// What follows a failed step. The unit that failed is put back in either case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// Everything goes back, in reverse order.
    Rollback,
    /// The upgrade halts until the operator resumes it or rolls it back.
    Pause,
}

/// Where an upgrade stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Units are moving to the new release.
    Upgrading,
    /// A step failed under [`OnFailure::Pause`].
    Halted,
    /// All units run the new release, and a rollback is still possible.
    Soaking,
    /// The store's level is being raised: there is no way back.
    Finalizing,
    /// The upgrade is final.
    Complete,
    /// Units are moving to the previous release.
    RollingBack,
    /// A step of the rollback failed.
    RollbackHalted,
    /// All units run the previous release.
    RolledBack,
}

/// The progress of the latest upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The [`Request::version`] last acted on, so that a release that was rolled back is not tried again by itself.
    pub requested: Version,
    /// The previous release.
    pub from: Version,
    /// The new release.
    pub to: Version,
    /// Where it stands.
    pub phase: Phase,
    /// The step in flight.
    pub step: Option<Step>,
    /// A step with the hosts that did not pass it. Their reports may be stale, so they come first in either direction.
    pub failed_step: Option<Step>,
    /// Why it halted or was rolled back automatically.
    pub failure: Option<String>,
    /// Set while the phase is [`Phase::Soaking`].
    pub soak_started: Option<Timestamp>,
    /// The worker that the current direction goes on without. A coordinator of release 0.1 drops this and the next field.
    pub left_out: Option<LeftOut>,
    /// How far the phase has come; `None` while the release is being copied.
    pub reached: Option<Cursor>,
}

/// A worker at fault. It gets no further step, and its reports no longer count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// Its name.
    pub host: String,
    /// What was wrong, as a sentence.
    pub reason: String,
}

/// A place in the sequence of steps. Workers before it get no step, so none can make a step repeat without end.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    /// The unit's index in the order of the current direction.
    pub unit: usize,
    /// The last worker that got a step for it.
    pub worker: String,
}

impl Status {
    /// Whether another upgrade may start.
    pub fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Complete | Phase::RolledBack)
    }
}

/// One unit that moves to a release on some hosts at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// Unique among all steps of all upgrades.
    pub id: String,
    /// The unit's name.
    pub unit: String,
    /// The hosts' names.
    pub hosts: Vec<String>,
    /// The release to run.
    pub version: Version,
    /// Whether to take a backup first.
    pub backup: bool,
    /// See [`Request::min_ready`].
    pub min_ready: Duration,
    /// See [`Request::ready_timeout`].
    pub ready_timeout: Duration,
}

/// How a step finished on one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The [`Step::id`].
    pub step: String,
    /// `None` if it passed.
    pub error: Option<String>,
}

/// What a host publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The releases on its disk.
    pub staged: Vec<Version>,
    /// Whether it fetches the release of an upgrade from the servers. Release 0.1 does not.
    pub fetches: bool,
    /// Why that fails, with the next step.
    pub fetch_failure: Option<String>,
    /// The release that each unit starts from, by the unit's name.
    pub units: BTreeMap<String, Version>,
    /// Roles that fail their readiness check, and `host` while the daemon cannot read the upgrade.
    pub unready: BTreeSet<String>,
    /// Roles that are the leader among their replicas.
    pub leading: BTreeSet<String>,
    /// The store's cluster level; servers only.
    pub store_level: Option<u32>,
    /// The size of its store member in bytes, rounded up so that the report rarely changes; servers only.
    pub store_bytes: Option<u64>,
    /// When its last good backup was begun.
    pub last_backup: Option<Timestamp>,
    /// When the first of its certificates expires.
    pub certificates_expire: Option<Timestamp>,
    /// Its latest finished step.
    pub outcome: Option<Outcome>,
}

impl Report {
    /// The part that a worker may speak for.
    pub(super) fn of_worker(mut self) -> Self {
        let is_own = |name: &String| WORKER_UNITS.iter().any(|unit| unit.name() == name);
        self.units.retain(|name, _| is_own(name));
        self.unready.retain(is_own);
        self.leading.clear();
        self.store_level = None;
        let error = self.outcome.as_mut().and_then(|it| it.error.as_mut());
        for reason in error.into_iter().chain(&mut self.fetch_failure) {
            let printable = reason.chars().filter(|it| !it.is_control());
            *reason = printable.take(REASON_CHARS_MAX).collect();
        }
        self
    }
}

/// A host as the plan sees it.
#[derive(Clone, Debug)]
pub struct Host {
    /// The name of its Node.
    pub name: String,
    /// Whether its Node has the control-plane label, which no node can give itself.
    pub is_server: bool,
    /// Whether its Node is Ready.
    pub ready: bool,
    /// Its latest report.
    pub report: Report,
}

impl Host {
    /// The release of `unit`; `None` if the host does not run it.
    pub fn version_of(&self, unit: Unit) -> Option<Version> {
        self.report.units.get(unit.name()).copied()
    }

    /// What is wrong with it, as a sentence.
    pub fn problem(&self) -> Option<String> {
        if !self.ready {
            return Some(format!("node {} is not Ready", self.name));
        }
        if self.report.units.is_empty() {
            return Some(format!("the host daemon on {} has not reported", self.name));
        }
        let unit = self.report.unready.first()?;
        Some(format!("{unit} on {} is not ready", self.name))
    }
}
