//! Every decision of an upgrade, as pure functions of the request, the status and the hosts' reports.
//!
//! Invariants: one step is in flight at a time; a step restarts at most one replica of a control-plane role; the store's
//! level rises only after the phase has left the last one that allows a rollback.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jiff::Timestamp;

use super::state::{Host, ORDER, OnFailure, Phase, Request, Status, Step};
use crate::cluster::roles::Role;
use crate::host::release::Version;
use crate::host::units::Unit;

/// How long a host may stay silent about a step, beyond what its gates may take.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Copying the release to all hosts may take this many ready timeouts: by default 15 minutes.
const COPY_TIMEOUTS: u32 = 20;

/// What a decision is made from.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// What the operator asks for.
    pub request: &'a Request,
    /// `None` before the first upgrade.
    pub status: Option<&'a Status>,
    /// All hosts, by name.
    pub hosts: &'a [Host],
    /// How long request and status have been unchanged, by the caller's monotonic clock.
    pub unchanged: Duration,
    /// The id for a new step.
    pub step_id: &'a str,
    /// Used for the soak only.
    pub now: Timestamp,
}

/// What the coordinator is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Nothing.
    Wait,
    /// Nothing, for a reason that the operator should see.
    Blocked(String),
    /// Save this status.
    Update(Box<Status>),
    /// Raise the store's level, then save this status.
    RaiseLevel(Box<Status>),
}

/// Decides what comes next.
pub fn plan(view: &View<'_>) -> Decision {
    let version = view.request.version;
    let next = match view.status {
        Some(status) if status.phase == Phase::Finalizing => {
            return Decision::RaiseLevel(Box::new(enter(status, Phase::Complete)));
        }
        Some(status) if status.requested == version => advance(view, status),
        // Reverting the version, as a GitOps tool would, is a rollback.
        Some(status) if status.from == version => rollback(status).map(|status| {
            Some(Status {
                requested: version,
                ..status
            })
        }),
        // A request for another release waits its turn; it must not strand the current upgrade.
        Some(status) if !status.is_finished() => advance(view, status),
        status => start(status, version, view.hosts).map(Some),
    };
    match next {
        Ok(Some(status)) => Decision::Update(Box::new(status)),
        Ok(None) => Decision::Wait,
        Err(reason) => Decision::Blocked(reason.to_string()),
    }
}

/// Runs the preflight checks and returns the first status of an upgrade to `to`; the current one if that is in progress.
pub fn start(current: Option<&Status>, to: Version, hosts: &[Host]) -> Result<Status> {
    match current {
        Some(status)
            if status.to == to
                && matches!(
                    status.phase,
                    Phase::Upgrading | Phase::Soaking | Phase::Finalizing
                ) =>
        {
            return Ok(status.clone());
        }
        Some(status) if !status.is_finished() => bail!(
            "the upgrade to {} is {:?}: finalize, resume or roll it back first",
            status.to,
            status.phase
        ),
        _ => {}
    }
    require_healthy(hosts.iter())?;
    let running = hosts
        .iter()
        .flat_map(|host| host.report.units.values().copied());
    let others: BTreeSet<Version> = running.filter(|version| *version != to).collect();
    let from = match Vec::from_iter(others)[..] {
        [] if hosts.is_empty() => {
            bail!("no host has reported: only hosts made by `corten init` and `join` do")
        }
        // Somebody switched every unit by hand; the level is still to be raised.
        [] => {
            return Ok(match current {
                Some(status) if status.to == to && status.phase == Phase::Complete => {
                    status.clone()
                }
                _ => first_status(to, to),
            });
        }
        [from] => from,
        [one, other, ..] => {
            bail!("hosts run both {one} and {other}: align them with `corten release use` first")
        }
    };
    ensure!(
        from.can_upgrade_to(to),
        "cannot go from {from} to {to}: an upgrade goes up, by at most one minor version"
    );
    ensure!(
        hosts
            .iter()
            .any(|host| is_server(host) && host.report.staged.contains(&to)),
        "release {to} is staged on no server: run `corten stage FILE` on one"
    );
    for version in [to, from] {
        let will_have = |host: &Host| {
            host.report.staged.contains(&version) || version == to && host.report.fetches
        };
        let lacking = hosts.iter().filter(|host| !will_have(host));
        let names: Vec<&str> = lacking.map(|host| host.name.as_str()).take(10).collect();
        ensure!(
            names.is_empty(),
            "release {version} is not staged on {}: install its package or run `corten stage FILE` there",
            names.join(", ")
        );
    }
    Ok(first_status(from, to))
}

/// Turns an upgrade around; a step in flight finishes first. After an automatic rollback it acknowledges the failure.
pub fn rollback(status: &Status) -> Result<Status> {
    ensure!(
        !matches!(status.phase, Phase::Finalizing | Phase::Complete),
        "the upgrade to {} was finalized: only a restore from a backup leads back to {}",
        status.to,
        status.from
    );
    Ok(Status {
        failure: None,
        ..enter(status, Phase::RollingBack)
    })
}

/// Repeats the step that failed and goes on. During the soak it upgrades units that run the previous release again.
pub fn resume(status: &Status, hosts: &[Host]) -> Status {
    let phase = match status.phase {
        Phase::Halted => Phase::Upgrading,
        Phase::Soaking if require_version(hosts, status.to).is_err() => Phase::Upgrading,
        Phase::RollbackHalted => Phase::RollingBack,
        _ => return status.clone(),
    };
    Status {
        failure: None,
        ..enter(status, phase)
    }
}

/// Gives up the way back. Refused unless every unit runs the new release and the servers are healthy.
pub fn finalize(status: &Status, hosts: &[Host]) -> Result<Status> {
    match status.phase {
        Phase::Finalizing | Phase::Complete => return Ok(status.clone()),
        Phase::Soaking => {}
        phase => bail!("the upgrade is {phase:?}: it can be finalized only during the soak"),
    }
    require_version(hosts, status.to)?;
    require_healthy(hosts.iter().filter(|host| is_server(host)))?;
    Ok(enter(status, Phase::Finalizing))
}

fn advance(view: &View<'_>, status: &Status) -> Result<Option<Status>> {
    if let Some(step) = &status.step {
        return Ok(finish_step(view, status, step));
    }
    if view.request.paused {
        return Ok(None);
    }
    let soaked = |since| {
        Duration::try_from(view.now.duration_since(since))
            .is_ok_and(|time| time >= view.request.soak)
    };
    match status.phase {
        Phase::Upgrading => {
            if let Some((failure, timeout)) = copying(view, status.to) {
                ensure!(view.unchanged >= timeout, "{failure}");
                return Ok(Some(fail(view, status, &failure)));
            }
            // Catches a role that fails after its gate. A worker that is down has until its own step to return.
            let relevant = view
                .hosts
                .iter()
                .filter(|host| is_server(host) || host.ready);
            match require_healthy(relevant) {
                Ok(()) => Ok(Some(next_step(view, status))),
                Err(problem) if view.unchanged < view.request.ready_timeout => Err(problem),
                Err(problem) => Ok(Some(fail(view, status, &problem.to_string()))),
            }
        }
        Phase::RollingBack => Ok(Some(next_step(view, status))),
        Phase::Soaking if status.soak_started.is_some_and(soaked) => {
            finalize(status, view.hosts).map(Some)
        }
        _ => Ok(None),
    }
}

/// What the hosts that lack `version` are waiting for, and how long they may.
fn copying(view: &View<'_>, version: Version) -> Option<(String, Duration)> {
    let lacks = |host: &&Host| host.report.fetches && !host.report.staged.contains(&version);
    let lacking: Vec<&Host> = view.hosts.iter().filter(lacks).collect();
    let timeout = view.request.ready_timeout;
    let failed = lacking.iter().find_map(|host| {
        let (name, failure) = (&host.name, host.report.fetch_failure.as_ref()?);
        Some((
            format!("release {version} did not reach {name}: {failure}"),
            timeout,
        ))
    });
    let name = &lacking.first()?.name;
    let slow = format!("release {version} is being copied to {name}");
    failed.or(Some((slow, COPY_TIMEOUTS * timeout)))
}

/// The status after `step`, once all its hosts have reported or timed out. A host whose Node was deleted is skipped.
fn finish_step(view: &View<'_>, status: &Status, step: &Step) -> Option<Status> {
    // A gate before the restart and one after it.
    let timeout = SILENCE_MAX + 2 * step.ready_timeout + step.min_ready;
    let (mut hosts, mut failure) = (Vec::new(), None);
    for host in view
        .hosts
        .iter()
        .filter(|host| step.hosts.contains(&host.name))
    {
        let error = match &host.report.outcome {
            Some(outcome) if outcome.step == step.id => outcome.error.clone(),
            _ if view.unchanged < timeout => return None,
            _ => Some(format!("no report for {} s", timeout.as_secs())),
        };
        if let Some(error) = error {
            hosts.push(host.name.clone());
            failure.get_or_insert(format!(
                "{} {} on {}: {error}",
                step.unit, step.version, host.name
            ));
        }
    }
    let mut next = Status {
        step: None,
        ..status.clone()
    };
    let Some(failure) = failure else {
        return Some(next);
    };
    next.failed_step = Some(Step {
        hosts,
        ..step.clone()
    });
    // The failure of a step forward does not stop a rollback that was requested meanwhile.
    let overtaken = status.phase == Phase::RollingBack && step.version != status.from;
    Some(if overtaken {
        next
    } else {
        fail(view, &next, &failure)
    })
}

fn fail(view: &View<'_>, status: &Status, reason: &str) -> Status {
    let phase = match (status.phase, view.request.on_failure) {
        (Phase::RollingBack, _) => Phase::RollbackHalted,
        (_, OnFailure::Rollback) => Phase::RollingBack,
        (_, OnFailure::Pause) => Phase::Halted,
    };
    let failure = Some(match &status.failure {
        Some(first) => format!("{first}; then {reason}"),
        None => reason.to_owned(),
    });
    Status {
        failure,
        ..enter(status, phase)
    }
}

/// The status with the next step in the current direction, or in the phase that follows the last.
fn next_step(view: &View<'_>, status: &Status) -> Status {
    let forward = status.phase == Phase::Upgrading;
    let version = if forward { status.to } else { status.from };
    let mut order = ORDER;
    if !forward {
        order.reverse();
    }
    let repeated = status
        .failed_step
        .as_ref()
        .and_then(|step| Some((step.unit.parse().ok()?, step.hosts.clone())));
    let mut batches = order
        .into_iter()
        .map(|unit| (unit, batch(view, unit, version)));
    let Some((unit, hosts)) = repeated.or_else(|| batches.find(|(_, hosts)| !hosts.is_empty()))
    else {
        return match forward {
            true => Status {
                soak_started: Some(view.now),
                ..enter(status, Phase::Soaking)
            },
            false => enter(status, Phase::RolledBack),
        };
    };
    let canary = forward && is_first(view.hosts, unit, version);
    let min_ready = Duration::from_secs(match unit {
        // The previous release has proved itself, and a rollback is urgent.
        _ if !forward => 1,
        Unit::Role(Role::Store) => 10,
        Unit::Role(Role::Apiserver) => 15,
        Unit::Role(Role::NodeAgent) if canary => 30,
        Unit::Role(Role::NodeAgent) => 5,
        _ if canary => 5,
        _ => 1,
    });
    let step = Step {
        id: view.step_id.to_owned(),
        unit: unit.name().to_owned(),
        hosts,
        version,
        backup: canary && unit == Unit::Role(Role::Store),
        min_ready: view.request.min_ready.unwrap_or(min_ready),
        ready_timeout: view.request.ready_timeout,
    };
    Status {
        step: Some(step),
        failed_step: None,
        ..status.clone()
    }
}

/// The hosts on which `unit` moves to `version` next.
fn batch(view: &View<'_>, unit: Unit, version: Version) -> Vec<String> {
    let differs = |host: &&Host| host.version_of(unit).is_some_and(|own| own != version);
    let mut pending: Vec<&Host> = view.hosts.iter().filter(differs).collect();
    // A broken replica first, since stopping a healthy one beside it could cost the quorum. The leader last: it hands over
    // when it stops, so leadership moves once, to a replica that has moved already. Workers before servers.
    pending.sort_by_key(|host| {
        let report = &host.report;
        (
            !report.unready.contains(unit.name()),
            report.leading.contains(unit.name()),
            is_server(host),
        )
    });
    let size = match unit {
        _ if is_first(view.hosts, unit, version) => 1,
        // Restarting a daemon disturbs no role.
        Unit::Host => pending.len(),
        Unit::Role(Role::NodeAgent | Role::Proxy) => {
            (view.hosts.len() * view.request.batch_percent).div_ceil(100)
        }
        Unit::Role(_) => 1,
    };
    pending
        .iter()
        .take(size)
        .map(|host| host.name.clone())
        .collect()
}

fn is_first(hosts: &[Host], unit: Unit, version: Version) -> bool {
    hosts
        .iter()
        .all(|host| host.version_of(unit) != Some(version))
}

fn is_server(host: &Host) -> bool {
    host.version_of(Unit::Role(Role::Store)).is_some()
}

fn require_healthy<'a>(mut hosts: impl Iterator<Item = &'a Host>) -> Result<()> {
    match hosts.find_map(Host::problem) {
        Some(problem) => bail!("{problem}"),
        None => Ok(()),
    }
}

fn require_version(hosts: &[Host], version: Version) -> Result<()> {
    for host in hosts {
        for (unit, own) in &host.report.units {
            ensure!(
                *own == version,
                "{unit} on {} runs {own}: `corten upgrade resume` upgrades it",
                host.name
            );
        }
    }
    Ok(())
}

fn first_status(from: Version, to: Version) -> Status {
    Status {
        requested: to,
        from,
        to,
        phase: Phase::Upgrading,
        step: None,
        failed_step: None,
        failure: None,
        soak_started: None,
    }
}

fn enter(status: &Status, phase: Phase) -> Status {
    Status {
        phase,
        soak_started: None,
        ..status.clone()
    }
}
