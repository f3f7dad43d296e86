//! What the host daemon reports about the health of its host, in an annotation of its Node, and the causes that follow
//! from that report. The daemon and `corten status` use the same types.
//!
//! Invariant: a worker can write anything into its own report. A report is therefore read with limits, and its texts
//! are only ever evidence, never a summary or a command.

use corten_api::rules::node::CONTROL_PLANE;
use corten_api::rules::{ConditionStatus, MetaExt, conditions};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use crate::finding::{Cause, Finding, ObjectRef, under};
use crate::reason::Reason;
use crate::text::{age, printable, quote};

/// An annotation that the host daemon sets on its Node. It holds, as JSON, the host's free disk space, the offset of
/// its clock, and the problems that the daemon has found. `corten status` and `corten why` read it.
pub const HOST_HEALTH: &str = "corten.dev/host-health";
/// The most problems that are read from one host's report.
const PROBLEMS_MAX: usize = 16;
/// The most characters that are read from the message of one problem.
const MESSAGE_CHARS_MAX: usize = 400;
/// How many refreshes of a host's report may be missing before the report counts as stale.
const MISSED_REFRESHES_MAX: i32 = 3;

/// The health of one host, as its daemon has last found it. Fields are only ever added, with defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HostHealth {
    /// When the report was made, by the servers' clocks.
    pub reported_at: Option<Timestamp>,
    /// The free space on the fullest of the disks that Corten writes to. `None` if no disk answers.
    pub disk_free_bytes: Option<u64>,
    /// How far the host's clock is ahead of the servers' clocks; negative if it is behind. `None` if there is no other
    /// server to compare it with.
    pub clock_offset_seconds: Option<i64>,
    /// What is wrong on the host, causes before their symptoms.
    pub problems: Vec<HostProblem>,
}

/// One thing that is wrong on a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostProblem {
    /// The kind of the problem.
    pub kind: ProblemKind,
    /// A sentence that names the disk, file or unit concerned.
    pub message: String,
}

/// The kinds of a host's problems. A kind that can cause another stands before it. The names are those in the JSON
/// output and in the label `problem` of the metric `corten_host_problem`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProblemKind {
    /// The machine has a copy of another host's identity.
    IdentityCopied,
    /// The host no longer has the IP address under which the cluster knows it.
    AddressLost,
    /// A disk has not completed a small write within the time limit.
    DiskNotAnswering,
    /// A disk's file system is mounted read-only.
    DiskReadOnly,
    /// A write to a disk fails, for another reason than a lack of space.
    DiskFailing,
    /// A disk has too little free space for the store to accept writes, or no free inode.
    DiskFull,
    /// The host's clock differs from the servers' clocks.
    ClockWrong,
    /// A certificate begins in the future, so the clock is wrong or was wrong when the certificate was issued.
    CertificateNotYetValid,
    /// A certificate has expired.
    CertificateExpired,
    /// A key file is missing, or the API server lacks a key with which stored values are encrypted.
    KeyMissing,
    /// The store has the alarm NOSPACE, and rejects writes.
    StoreFull,
    /// The store has the alarm CORRUPT.
    StoreCorrupt,
    /// A disk takes long for each small write.
    DiskSlow,
    /// A disk has less free space than an installation asks for.
    DiskAlmostFull,
    /// A role of the control plane runs as root, because its own user cannot use a file that its settings name.
    RunsAsRoot,
    /// A unit is stopped, keeps exiting, or is not ready.
    UnitNotReady,
    /// A kind that only a later release knows.
    #[serde(other)]
    Other,
}

impl ProblemKind {
    /// All kinds that this release can find.
    pub const ALL: [Self; 16] = [
        Self::IdentityCopied,
        Self::AddressLost,
        Self::DiskNotAnswering,
        Self::DiskReadOnly,
        Self::DiskFailing,
        Self::DiskFull,
        Self::ClockWrong,
        Self::CertificateNotYetValid,
        Self::CertificateExpired,
        Self::KeyMissing,
        Self::StoreFull,
        Self::StoreCorrupt,
        Self::DiskSlow,
        Self::DiskAlmostFull,
        Self::RunsAsRoot,
        Self::UnitNotReady,
    ];

    /// Whether the host still works with a problem of this kind.
    pub fn is_warning(self) -> bool {
        matches!(
            self,
            Self::DiskSlow | Self::DiskAlmostFull | Self::RunsAsRoot
        )
    }

    /// Whether only a server can know of a problem of this kind.
    fn is_of_store(self) -> bool {
        matches!(self, Self::StoreFull | Self::StoreCorrupt)
    }

    /// The page of the manual that says what to do, as a path in Corten's source tree.
    pub fn runbook(self) -> &'static str {
        match self {
            Self::IdentityCopied => "docs/runbooks/cloned-host.md",
            Self::AddressLost => "docs/guides/shared-hosts.md",
            Self::DiskReadOnly | Self::DiskFailing => "docs/runbooks/read-only-disk.md",
            Self::DiskFull | Self::DiskAlmostFull | Self::StoreFull => {
                "docs/runbooks/store-full.md"
            }
            Self::DiskSlow | Self::DiskNotAnswering => "docs/runbooks/slow-disk.md",
            Self::ClockWrong | Self::CertificateNotYetValid => "docs/runbooks/wrong-clock.md",
            Self::CertificateExpired => "docs/runbooks/certificates.md",
            Self::KeyMissing => "docs/runbooks/missing-key.md",
            Self::UnitNotReady => "docs/runbooks/role-down.md",
            Self::RunsAsRoot => "docs/security.md#the-users-of-the-roles",
            Self::StoreCorrupt => "docs/runbooks/corrupt-member.md",
            Self::Other => "docs/runbooks/README.md",
        }
    }

    /// The reason and the summary under which `corten why` shows a problem of this kind on `host`.
    fn cause(self, host: &str) -> (Reason, String) {
        let disk = |reason, state| (reason, format!("a disk of {host} {state}"));
        let certificate = |state| {
            let summary = format!("a certificate of {host} {state}");
            (Reason::HostCertificateInvalid, summary)
        };
        match self {
            Self::DiskNotAnswering => disk(Reason::HostDiskSlow, "does not answer"),
            Self::DiskSlow => disk(Reason::HostDiskSlow, "is slow"),
            Self::DiskReadOnly => disk(Reason::HostDiskUnwritable, "is read-only"),
            Self::DiskFailing => disk(Reason::HostDiskUnwritable, "fails"),
            Self::DiskFull => disk(Reason::HostDiskFull, "is full"),
            Self::DiskAlmostFull => disk(Reason::HostDiskFull, "is almost full"),
            Self::ClockWrong => (
                Reason::HostClockWrong,
                format!("the clock of {host} differs from the servers' clocks"),
            ),
            Self::CertificateNotYetValid => certificate("is not valid yet"),
            Self::CertificateExpired => certificate("has expired"),
            Self::KeyMissing => (Reason::HostKeyMissing, format!("{host} lacks a key")),
            Self::UnitNotReady => (
                Reason::HostUnitNotReady,
                format!("a process of Corten on {host} is not ready"),
            ),
            Self::AddressLost => (Reason::HostProblem, format!("{host} has lost its address")),
            Self::RunsAsRoot => (
                Reason::HostProblem,
                format!("a role on {host} runs as root"),
            ),
            Self::StoreFull => (Reason::HostProblem, "the store is full".to_owned()),
            Self::StoreCorrupt => (Reason::HostProblem, "a store member is corrupt".to_owned()),
            Self::IdentityCopied | Self::Other => {
                (Reason::HostProblem, format!("{host} reports a problem"))
            }
        }
    }
}

impl HostProblem {
    /// Creates a problem. Of `message`, only the start of the first line is kept, without control characters.
    pub fn new(kind: ProblemKind, message: impl AsRef<str>) -> Self {
        let line = message.as_ref().lines().next().unwrap_or_default();
        let message = printable(&format!("{line:.MESSAGE_CHARS_MAX$}"));
        Self { kind, message }
    }

    /// The page of the manual that says what to do. Two readiness checks of the host daemon have pages of their own.
    fn runbook(&self) -> &'static str {
        let failure = self.message.strip_prefix("host is not ready: ");
        match failure.and_then(|failure| failure.split_once(':')) {
            Some(("last-backup", _)) => "docs/runbooks/scheduled-backups.md",
            Some(("manifests", _)) => "docs/runbooks/manifests.md",
            _ => self.kind.runbook(),
        }
    }
}

/// Formats the problem as its message, with the page that says what to do.
impl std::fmt::Display for HostProblem {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.message.contains(self.runbook()) {
            return formatter.write_str(&self.message);
        }
        write!(formatter, "{} (see {})", self.message, self.runbook())
    }
}

impl HostHealth {
    /// Reads the report on `node`. `None` if there is none, as with Corten 0.2, or if it cannot be parsed.
    pub fn of(node: &Node) -> Option<Self> {
        let mut health: Self = serde_json::from_str(node.metadata.annotation(HOST_HEALTH)?).ok()?;
        let is_server = node.metadata.label(CONTROL_PLANE).is_some();
        let problems = std::mem::take(&mut health.problems).into_iter();
        health.problems = problems
            .filter(|problem| is_server || !problem.kind.is_of_store())
            .take(PROBLEMS_MAX)
            .map(|problem| HostProblem::new(problem.kind, problem.message))
            .collect();
        Some(health)
    }

    /// The time after which the host daemon publishes this report again, even if the same problems persist. A healthy
    /// host writes as rarely as a kubelet writes its Node's status.
    pub fn refresh_interval(&self) -> SignedDuration {
        SignedDuration::from_mins(if self.problems.is_empty() { 5 } else { 1 })
    }

    /// Whether this report of `node` no longer tells how the host is at `now`.
    pub fn is_stale(&self, node: &Node, now: Timestamp) -> bool {
        let age_max = self.refresh_interval() * MISSED_REFRESHES_MAX;
        let is_old = self
            .reported_at
            .is_none_or(|time| now.duration_since(time) > age_max);
        // A daemon that still runs reports why its node is silent. A silent node without problems has thus lost its
        // daemon too.
        is_old || self.problems.is_empty() && is_silent(node)
    }
}

/// Whether the agent of `node` has stopped reporting, or has never reported.
pub fn is_silent(node: &Node) -> bool {
    let all = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions::find(all, "Ready").is_none_or(|ready| ready.status == ConditionStatus::Unknown)
}

/// A finding for each kind of problem in the current report of `node`. Units that are not ready are left out if the
/// host has a problem that explains them.
pub(crate) fn findings(node: &Node, now: Timestamp) -> Vec<Finding> {
    let current = HostHealth::of(node).filter(|health| !health.is_stale(node, now));
    let mut problems = current.unwrap_or_default().problems;
    let is_cause = |kind: ProblemKind| kind != ProblemKind::UnitNotReady && !kind.is_warning();
    if problems.iter().any(|problem| is_cause(problem.kind)) {
        problems.retain(|problem| problem.kind != ProblemKind::UnitNotReady);
    }
    problems.sort();
    let object = ObjectRef::of(node);
    let cause = |alike: &[HostProblem]| {
        let kind = alike[0].kind;
        let (reason, summary) = kind.cause(&object.name);
        Cause::new(reason, &object, summary)
            .lines(alike.iter().map(|problem| problem.message.clone()))
            .inspect(
                format!("Look at the host, and follow {}.", alike[0].runbook()),
                format!("ssh {} corten status", quote(&object.name)),
            )
    };
    let kinds = problems.chunk_by(|first, second| first.kind == second.kind);
    under(&object, "its host reports a problem", kinds.map(cause))
}

/// Lines of evidence with the problems in the report of `node`, if that report is stale. They may tell why the host
/// has gone silent.
pub(crate) fn last_known_problems(node: &Node, now: Timestamp) -> Vec<String> {
    let stale = HostHealth::of(node).filter(|health| health.is_stale(node, now));
    let Some(HostHealth {
        reported_at: Some(time),
        problems,
        ..
    }) = stale
    else {
        return Vec::new();
    };
    let line = |problem: HostProblem| {
        format!(
            "{} ago, its host reported: {}",
            age(time, now),
            problem.message
        )
    };
    problems.into_iter().map(line).collect()
}
