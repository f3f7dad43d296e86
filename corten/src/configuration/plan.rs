//! Decides what a change of the configuration does next. It does no IO and reads no clock.
//!
//! Invariant: a step has at most one server, and no host gets two steps in the same direction. So a change ends, whatever
//! the hosts report.

use std::time::Duration;

use super::state::{Change, Host, Position, Status, Step};

/// How long a host has to begin its step in a change of the configuration.
///
/// Beyond this limit, the change goes on without a worker, which catches up when it is back. For a server, the change is
/// taken back.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How many ready timeouts a step may last. A server has seven units, and waits for each before and after its restart.
const READY_TIMEOUTS_PER_STEP: u32 = 14;
/// How many ready timeouts a step may last on a host whose Node is no longer Ready. That leaves time for a node agent
/// that does not start to fail its check and to come back with its earlier settings.
const READY_TIMEOUTS_WHILE_NOT_READY: u32 = 3;
/// The share of the workers that take a step at the same time, once one worker has passed.
const BATCH_PERCENT: usize = 10;

/// What a decision about a change is made from.
pub(super) struct View<'a> {
    pub(super) status: &'a Status,
    /// All hosts, compared with the document of [`Status::wanted`].
    pub(super) hosts: &'a [Host],
    /// How long the status has been as it is.
    pub(super) unchanged: Duration,
    /// The ID for a new step.
    pub(super) step_id: &'a str,
}

/// Where one host stands in its step.
enum Progress {
    Running,
    Passed,
    Failed(String),
    Silent,
}

/// The next status of the configuration, or `None` if there is nothing to do but wait.
pub(super) fn plan(view: &View<'_>) -> Option<Status> {
    let mut status = view.status.clone();
    let mut change = status.change.take()?;
    if let Some(step) = change.step.take() {
        conclude(view, &step, &mut change)?;
    } else if !begin_step(view, &mut change) {
        if change.failure.is_none() {
            status.current.clone_from(&change.to);
        }
        status.last = Some(change);
        return Some(status);
    }
    status.change = Some(change);
    Some(status)
}

/// Turns a change around, so that the hosts that have it go back to the current document.
pub(super) fn take_back(change: &mut Change, reason: String) {
    if change.failure.is_none() {
        change.failure = Some(reason);
        change.reached = None;
        change.missed = 0;
    }
}

/// Records in `change` how `step` has ended. Returns `None` while a host is still at work.
fn conclude(view: &View<'_>, step: &Step, change: &mut Change) -> Option<()> {
    let mut failure = None;
    // A host whose Node was deleted during its step is left out.
    for host in view.hosts {
        if !step.hosts.contains(&host.name) {
            continue;
        }
        let name = &host.name;
        let reason = match progress(host, step, view.unchanged, change.ready_timeout) {
            Progress::Running => return None,
            Progress::Passed => {
                change.has_worker_passed |= !host.is_server;
                continue;
            }
            Progress::Failed(error) => Some(format!("on {name}, {error}")),
            Progress::Silent if host.is_server => Some(format!(
                "the server {name} does not answer; start its host daemon, or give --without {name}"
            )),
            Progress::Silent => None,
        };
        change.missed += 1;
        failure = failure.or(reason);
    }
    if let Some(reason) = failure {
        take_back(change, reason);
    }
    Some(())
}

fn progress(host: &Host, step: &Step, elapsed: Duration, ready_timeout: Duration) -> Progress {
    let outcome = host.report.outcome.as_ref();
    if let Some(outcome) = outcome.filter(|outcome| outcome.step == step.id) {
        let error = outcome.error.clone();
        return error.map_or(Progress::Passed, Progress::Failed);
    }
    let limit = if host.report.accepted.as_ref() != Some(&step.id) {
        ACCEPT_TIMEOUT
    } else if host.is_ready {
        ready_timeout.saturating_mul(READY_TIMEOUTS_PER_STEP)
    } else {
        ready_timeout.saturating_mul(READY_TIMEOUTS_WHILE_NOT_READY)
    };
    if elapsed < limit {
        Progress::Running
    } else {
        Progress::Silent
    }
}

/// Gives the next hosts a step. Returns `false` if no host is left that needs one.
fn begin_step(view: &View<'_>, change: &mut Change) -> bool {
    let needs_step = |host: &&Host| match change.failure {
        // A host that still has settings of its own was not reached by the change, and keeps them.
        Some(_) => host.is_behind && host.report.follows_cluster,
        None => host.is_behind || host.report.has_drifted,
    };
    let position = |host: &Host| Position {
        is_worker: !host.is_server,
        name: host.name.clone(),
    };
    let mut next = Vec::from_iter(view.hosts.iter().filter(needs_step).map(position));
    next.retain(|position| {
        Some(position) > change.reached.as_ref() && !change.without.contains(&position.name)
    });
    next.sort();
    let Some(first) = next.first() else {
        return false;
    };
    let size = if first.is_worker && change.has_worker_passed {
        (view.hosts.len() * BATCH_PERCENT / 100).max(1)
    } else {
        1
    };
    next.truncate(size);
    change.reached = next.last().cloned();
    change.step = Some(Step {
        id: view.step_id.to_owned(),
        hosts: next.into_iter().map(|position| position.name).collect(),
    });
    true
}

#[cfg(test)]
mod tests;
