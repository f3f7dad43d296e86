//! Every decision of an upgrade, as pure functions of the request, the status and the hosts' reports.
//!
//! Invariants: one step is in flight at a time; a step restarts at most one replica of a control-plane role; the store's
//! level rises only after the phase has left the last one that allows a rollback; one worker cannot stop the upgrade.

mod faults;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jiff::Timestamp;

use self::faults::Fault;
use super::state::{Cursor, Host, ORDER, OnFailure, Phase, Request, Status, Step};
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
    let servers = || hosts.iter().filter(|host| host.is_server);
    ensure!(
        servers().next().is_some(),
        "no host has reported: only hosts made by `corten init` and `join` do"
    );
    faults::tolerate(None, &faults::find(servers(), Host::problem))?;
    // A worker must not choose the release that a rollback leads to.
    let running = servers().flat_map(|host| host.report.units.values().copied());
    let others: BTreeSet<Version> = running.filter(|version| *version != to).collect();
    let from = match Vec::from_iter(others)[..] {
        // A worker is behind, or somebody switched every unit by hand and the level is still to be raised.
        [] => match current {
            Some(status)
                if status.to == to && status.phase == Phase::Complete && all_run(hosts, to) =>
            {
                return Ok(status.clone());
            }
            _ => to,
        },
        [from] => from,
        [one, other, ..] => {
            bail!("hosts run both {one} and {other}: align them with `corten release use` first")
        }
    };
    ensure!(
        from == to || from.can_upgrade_to(to),
        "cannot go from {from} to {to}: an upgrade goes up, by at most one minor version; \
         take each minor version in turn, or go back with `corten upgrade rollback`"
    );
    ensure!(
        servers().any(|host| host.report.staged.contains(&to)),
        "release {to} is staged on no server: run `corten stage FILE` on one"
    );
    let unfit = faults::find(hosts, |host| faults::unfit(host, from, to));
    // The daemons that do not fetch are those of release 0.1, whose plan leaves nobody out.
    if let Some(first) = unfit.first() {
        ensure!(
            servers().all(|host| host.report.fetches),
            "{}",
            first.reason
        );
    }
    Ok(Status {
        left_out: faults::tolerate(None, &unfit)?,
        ..first_status(from, to)
    })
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
        Phase::Soaking if !all_run(hosts, status.to) => Phase::Upgrading,
        Phase::RollbackHalted => Phase::RollingBack,
        _ => return status.clone(),
    };
    Status {
        failure: None,
        ..enter(status, phase)
    }
}

/// Gives up the way back. Refused unless the servers are healthy, and all units but one worker's run the new release.
pub fn finalize(status: &Status, hosts: &[Host]) -> Result<Status> {
    match status.phase {
        Phase::Finalizing | Phase::Complete => return Ok(status.clone()),
        Phase::Soaking => {}
        phase => bail!("the upgrade is {phase:?}: it can be finalized only during the soak"),
    }
    let unready = |host: &Host| host.problem().filter(|_| host.is_server);
    let faults = faults::find(hosts, |host| {
        faults::behind(host, status.to).or_else(|| unready(host))
    });
    let is_behind = faults::tolerate(None, &faults)?;
    let known = status.left_out.clone();
    Ok(Status {
        // The first reason says more than that the worker is behind.
        left_out: is_behind.map(|now| known.filter(|it| it.host == now.host).unwrap_or(now)),
        ..enter(status, Phase::Finalizing)
    })
}

fn advance(view: &View<'_>, status: &Status) -> Result<Option<Status>> {
    let soaked = |since| {
        Duration::try_from(view.now.duration_since(since))
            .is_ok_and(|time| time >= view.request.soak)
    };
    let left_out = status.left_out.as_ref();
    let mut hosts = view.hosts.to_vec();
    hosts.retain(|host| left_out.is_none_or(|it| it.host != host.name));
    let status = &Status {
        // A worker whose Node was deleted no longer counts.
        left_out: left_out.filter(|_| hosts.len() < view.hosts.len()).cloned(),
        ..status.clone()
    };
    let others = &View {
        hosts: &hosts,
        ..*view
    };
    if let Some(step) = &status.step {
        return Ok(finish_step(others, status, step));
    }
    match status.phase {
        _ if view.request.paused => Ok(None),
        Phase::Upgrading if status.reached.is_none() => await_copies(others, status).map(Some),
        Phase::Upgrading => {
            // Catches a role that fails after its gate. A worker that is down has until its own step to return.
            let relevant = hosts.iter().filter(|host| host.is_server || host.ready);
            match &faults::find(relevant, Host::problem)[..] {
                [] => Ok(Some(next_step(others, status))),
                faults => weigh_after(view.request.ready_timeout, view, status, faults).map(Some),
            }
        }
        Phase::RollingBack => Ok(Some(next_step(others, status))),
        Phase::Soaking if status.soak_started.is_some_and(soaked) => {
            finalize(status, view.hosts).map(Some)
        }
        _ => Ok(None),
    }
}

/// The status once all hosts have the new release, or have failed to fetch it. Until then the error says who lacks it.
fn await_copies(view: &View<'_>, status: &Status) -> Result<Status> {
    let (version, timeout) = (status.to, view.request.ready_timeout);
    let lacks = |host: &&Host| host.report.fetches && !host.report.staged.contains(&version);
    let lacking = || view.hosts.iter().filter(lacks);
    let failed = faults::find(lacking(), |host| {
        let down = (!host.ready).then_some("its node is not Ready");
        let failure = host.report.fetch_failure.as_deref().or(down)?;
        Some(format!(
            "release {version} did not reach {}: {failure}",
            host.name
        ))
    });
    let slow = faults::find(lacking(), |host| {
        Some(format!(
            "release {version} is being copied to {}",
            host.name
        ))
    });
    match (&failed[..], &slow[..]) {
        (_, []) => Ok(Status {
            reached: Some(Cursor::default()),
            ..status.clone()
        }),
        ([], slow) => weigh_after(COPY_TIMEOUTS * timeout, view, status, slow),
        (failed, _) => weigh_after(timeout, view, status, failed),
    }
}

/// Waits for `faults` to go away. After `timeout` their worker is left out, or the upgrade fails.
fn weigh_after(
    timeout: Duration,
    view: &View<'_>,
    status: &Status,
    faults: &[Fault<'_>],
) -> Result<Status> {
    if let Some(first) = faults.first() {
        ensure!(view.unchanged >= timeout, "{}", first.reason);
    }
    Ok(match faults::tolerate(status.left_out.as_ref(), faults) {
        Ok(left_out) => Status {
            left_out,
            ..status.clone()
        },
        Err(reason) => fail(view, status, &reason.to_string()),
    })
}

/// The status after `step`, once all its hosts have reported or timed out. A host whose Node was deleted is skipped.
fn finish_step(view: &View<'_>, status: &Status, step: &Step) -> Option<Status> {
    // A gate before the restart and one after it.
    let timeout = SILENCE_MAX + 2 * step.ready_timeout + step.min_ready;
    let mut faults = Vec::new();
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
        faults.extend(error.map(|error| Fault {
            host,
            reason: format!("{} {} on {}: {error}", step.unit, step.version, host.name),
        }));
    }
    let mut next = Status {
        step: None,
        ..status.clone()
    };
    // The failure of a step forward does not stop a rollback that was requested meanwhile.
    let overtaken = status.phase == Phase::RollingBack && step.version != status.from;
    let failure = match faults::tolerate(status.left_out.as_ref(), &faults) {
        _ if overtaken && !faults.is_empty() => None,
        Ok(left_out) => return Some(Status { left_out, ..next }),
        Err(reason) => Some(reason.to_string()),
    };
    next.failed_step = Some(Step {
        hosts: faults.iter().map(|it| it.host.name.clone()).collect(),
        ..step.clone()
    });
    Some(match failure {
        Some(reason) => fail(view, &next, &reason),
        None => next,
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
    let mut reached = status.reached.clone().unwrap_or_default();
    let mut next_batch = || {
        let mut units = order.into_iter().enumerate();
        units.find_map(|(index, unit)| {
            Some((unit, batch(view, (index, unit), version, &mut reached)?))
        })
    };
    let Some((unit, hosts)) = repeated.or_else(&mut next_batch) else {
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
        reached: Some(reached),
        ..status.clone()
    }
}

/// The hosts on which a unit, given with its index in the order, moves to `version` next. Advances `reached` past them.
fn batch(
    view: &View<'_>,
    (index, unit): (usize, Unit),
    version: Version,
    reached: &mut Cursor,
) -> Option<Vec<String>> {
    let is_due = |host: &&Host| {
        host.version_of(unit).is_some_and(|own| own != version)
            && (host.is_server || (index, &host.name) > (reached.unit, &reached.worker))
    };
    let mut pending: Vec<&Host> = view.hosts.iter().filter(is_due).collect();
    // A broken replica first, since stopping a healthy one beside it could cost the quorum. The leader last: it hands over
    // when it stops, so leadership moves once, to a replica that has moved already. Workers before servers, and by name alone.
    pending.sort_by_key(|&host| {
        let report = &host.report;
        (
            !(host.is_server && report.unready.contains(unit.name())),
            report.leading.contains(unit.name()),
            host.is_server,
            &host.name,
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
    pending.truncate(size);
    for host in &pending {
        let worker = if host.is_server { "" } else { &host.name }.to_owned();
        *reached = reached.clone().max(Cursor {
            unit: index,
            worker,
        });
    }
    (!pending.is_empty()).then(|| pending.iter().map(|host| host.name.clone()).collect())
}

fn is_first(hosts: &[Host], unit: Unit, version: Version) -> bool {
    hosts
        .iter()
        .all(|host| host.version_of(unit) != Some(version))
}

fn all_run(hosts: &[Host], version: Version) -> bool {
    hosts
        .iter()
        .all(|host| faults::behind(host, version).is_none())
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
        left_out: None,
        reached: None,
    }
}

fn enter(status: &Status, phase: Phase) -> Status {
    // Each new pass tries every worker again.
    let is_new_pass = matches!(phase, Phase::Upgrading | Phase::RollingBack);
    Status {
        phase,
        left_out: status.left_out.clone().filter(|_| !is_new_pass),
        reached: None,
        soak_started: None,
        ..status.clone()
    }
}
