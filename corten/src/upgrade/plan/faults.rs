//! Whose word stops an upgrade (decision 0050): that of one server, or of two workers. One worker is left out instead.
//!
//! Invariant: everything that a host's report can hold against an upgrade is a [`Fault`], and is weighed by [`tolerate`].

use anyhow::{Result, bail};

use crate::host::release::Version;
use crate::upgrade::state::{Host, LeftOut};

/// What is wrong with one host.
pub(super) struct Fault<'a> {
    pub(super) host: &'a Host,
    /// A sentence that names the host.
    pub(super) reason: String,
}

/// The hosts for which `check` gives a reason.
pub(super) fn find<'a>(
    hosts: impl IntoIterator<Item = &'a Host>,
    check: impl Fn(&Host) -> Option<String>,
) -> Vec<Fault<'a>> {
    let fault = |host| check(host).map(|reason| Fault { host, reason });
    hosts.into_iter().filter_map(fault).collect()
}

/// The worker to go on without, if any. Fails with the reasons if a server is at fault, or a second worker.
///
/// `earlier` is the worker that is left out already, and is not among `faults`.
pub(super) fn tolerate(earlier: Option<&LeftOut>, faults: &[Fault<'_>]) -> Result<Option<LeftOut>> {
    if let Some(fault) = faults.iter().find(|fault| fault.host.is_server) {
        bail!("{}", fault.reason);
    }
    let new = faults.iter().map(|fault| LeftOut {
        host: fault.host.name.clone(),
        reason: fault.reason.clone(),
    });
    let mut workers = earlier.cloned().into_iter().chain(new);
    match (workers.next(), workers.next()) {
        (Some(one), Some(other)) => bail!("{}; and {}", one.reason, other.reason),
        (one, _) => Ok(one),
    }
}

/// Why `host` cannot take part in an upgrade.
pub(super) fn unfit(host: &Host, from: Version, to: Version) -> Option<String> {
    let (name, report) = (&host.name, &host.report);
    // Once the servers run `to`, an upgrade only lets workers catch up.
    let fits = |own: Version| own == from || own == to || from == to && own.can_upgrade_to(to);
    let misfit = || {
        let (unit, own) = report.units.iter().find(|(_, own)| !fits(**own))?;
        Some(format!(
            "{unit} on {name} runs {own}, not {from}: align it with `corten release use`"
        ))
    };
    let will_have = |version| report.staged.contains(&version) || version == to && report.fetches;
    let lacking = || {
        let version = [to, from].into_iter().find(|it| !will_have(*it))?;
        Some(format!(
            "release {version} is not staged on {name}: install its package or run `corten stage FILE` there"
        ))
    };
    host.problem().or_else(misfit).or_else(lacking)
}

/// A unit of `host` that does not run `version`.
pub(super) fn behind(host: &Host, version: Version) -> Option<String> {
    let (unit, own) = host.report.units.iter().find(|(_, own)| **own != version)?;
    Some(format!(
        "{unit} on {} runs {own}: `corten upgrade resume` upgrades it",
        host.name
    ))
}
