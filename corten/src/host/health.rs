//! Probes this host for the causes of failures: its address, disks, clock, keys, certificates and units. The host
//! daemon publishes the result, and `corten status`, `corten check` and `corten host status` probe for themselves.
//!
//! Invariant: a probe needs neither the API nor the store, and ends within its time limit even if a disk hangs.

pub mod clock;
pub mod disk;
mod keys;
pub mod node;
mod thread;
pub mod units;

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use corten_why::host::{HostHealth, HostProblem, ProblemKind};
use jiff::{SignedDuration, Timestamp};

use self::disk::{Disk, Disks};
use self::thread::Isolated;
use self::units::UnitStatus;
use super::config::{ClusterConfig, HostConfig, Installation};
use super::layout::Layout;
use super::{account, identity, probe};
use crate::cluster::roles::Role;

/// What one round of probes has found on a host.
#[derive(Debug)]
pub struct Survey {
    /// The state of each disk that Corten writes to.
    pub disks: Vec<Disk>,
    /// How far the host's clock is ahead of the servers' clocks, in seconds. `None` if no other server has answered.
    pub clock_offset: Option<i64>,
    /// The state of the host daemon and of each role.
    pub units: Vec<UnitStatus>,
    /// What is wrong, causes before their symptoms.
    pub problems: Vec<HostProblem>,
}

/// Probes a host again and again. It remembers the probes that still hang, so that their threads do not pile up.
#[derive(Default)]
pub(crate) struct Prober {
    disks: Disks,
    files: Isolated,
    clock: clock::Comparison,
}

impl Prober {
    /// Runs all probes at once. This takes milliseconds on a healthy host, and ten seconds if a disk hangs.
    pub(crate) async fn survey(&mut self, installation: &Installation) -> Survey {
        let own = installation.clone();
        let files = self.files.run(move || {
            account::renew_access(&own);
            let copied = identity::problem(&own);
            let mut found = keys::problems(&own, Timestamp::now());
            found.extend(copied.map(|text| HostProblem::new(ProblemKind::IdentityCopied, text)));
            found.extend(account::problems(&own));
            found
        });
        let (disks, files, clock_offset, units, alarms) = tokio::join!(
            self.disks.probe(installation),
            files,
            Box::pin(self.clock.offset(installation)),
            Box::pin(units::all(installation)),
            Box::pin(store_alarms(installation)),
        );
        let mut problems = files.unwrap_or_else(|| {
            let settings = installation.layout.config_dir();
            vec![disk::not_answering(&settings)]
        });
        problems.extend(disks.iter().flat_map(Disk::problems));
        problems.extend(clock_offset.and_then(clock::problem));
        problems.extend(lost_address(installation.host.ip));
        problems.extend(alarms);
        problems.extend(units.iter().filter_map(UnitStatus::problem));
        problems.sort_by_key(|problem| problem.kind);
        Survey {
            disks,
            clock_offset,
            units,
            problems,
        }
    }
}

/// Probes the host once, for a command.
pub async fn survey(installation: &Installation) -> Survey {
    let mut prober = Prober {
        disks: Disks::without_hung(installation).await,
        ..Prober::default()
    };
    let mut survey = Box::pin(prober.survey(installation)).await;
    units::add_logged_errors(installation, &mut survey.units).await;
    survey
}

impl Survey {
    /// The problems other than units that are not ready.
    pub fn causes(&self) -> impl Iterator<Item = &HostProblem> {
        let is_cause = |problem: &&HostProblem| problem.kind != ProblemKind::UnitNotReady;
        self.problems.iter().filter(is_cause)
    }

    /// The survey in the form in which it is published. `now` is the time by this host's clock.
    pub fn health(&self, now: Timestamp) -> HostHealth {
        let offset = SignedDuration::from_secs(self.clock_offset.unwrap_or_default());
        let free = self.disks.iter().filter_map(Disk::free_bytes);
        HostHealth {
            reported_at: Timestamp::from_second(now.checked_sub(offset).unwrap_or(now).as_second())
                .ok(),
            disk_free_bytes: free.min(),
            clock_offset_seconds: self.clock_offset,
            problems: self.problems.clone(),
        }
    }
}

/// Loads the installation for a command that only looks at the host or stops it. Such a command must work however the
/// cluster's settings are damaged, so it then gets the default settings, together with the error.
///
/// Fails on a host that belongs to no cluster, or whose `host.toml` cannot be read.
pub fn installation(layout: &Layout) -> anyhow::Result<(Installation, Option<String>)> {
    let error = match Installation::load(layout) {
        Ok(installation) => return Ok((installation, None)),
        Err(error) => error,
    };
    let Some(host) = HostConfig::load(layout)? else {
        return Err(error);
    };
    let installation = Installation {
        layout: layout.clone(),
        cluster: ClusterConfig::default(),
        host,
    };
    Ok((installation, Some(format!("{error:#}"))))
}

/// A problem if this host does not have its address `ip`.
fn lost_address(ip: IpAddr) -> Option<HostProblem> {
    let error = UdpSocket::bind((ip, 0)).err()?;
    let message = format!(
        "this host no longer has its address {ip}: give it back, or move the host and keep its data with \
         `corten host take-over --node-ip NEW_ADDRESS`"
    );
    (error.kind() == ErrorKind::AddrNotAvailable)
        .then(|| HostProblem::new(ProblemKind::AddressLost, message))
}

/// The alarms that this host's store member knows of. Empty on a worker, and while the member does not answer.
async fn store_alarms(installation: &Installation) -> Vec<HostProblem> {
    if !installation.is_server() {
        return Vec::new();
    }
    let metrics = probe::get(installation, Role::Store.into(), "/metrics").await;
    let metrics = metrics.unwrap_or_default();
    let alarms = [
        ("NOSPACE", ProblemKind::StoreFull),
        ("CORRUPT", ProblemKind::StoreCorrupt),
    ];
    let is_raised = |alarm: &str| {
        let sample = format!("corten_store_alarm{{alarm=\"{alarm}\"}} 1");
        metrics.lines().any(|line| line == sample)
    };
    let raised = alarms.into_iter().filter(|(alarm, _)| is_raised(alarm));
    raised
        .map(|(alarm, kind)| HostProblem::new(kind, format!("the store has the alarm {alarm}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_host_does_not_have_is_a_problem() {
        assert_eq!(lost_address([127, 0, 0, 1].into()), None);
        let problem = lost_address([203, 0, 113, 77].into()).unwrap();
        assert_eq!(problem.kind, ProblemKind::AddressLost);
    }
}
