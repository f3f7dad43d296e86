//! Writes the conditions of a simulated pod that a kubelet owns. All other conditions stay as they are. Pure.

use corten_api::rules::container::ContainerKind;
use corten_api::rules::pod::RESIZE_PENDING;
use corten_api::rules::pod_status::{INITIALIZED, NO_SANDBOX, Obstacles, Report};
use corten_api::rules::resize::Reason;
use corten_api::rules::{PodPhase, conditions};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::container::Simulated;
use super::stored;

/// What the conditions of a pod are derived from.
pub(super) struct Facts<'a> {
    pub(super) pod: &'a Pod,
    pub(super) phase: PodPhase,
    pub(super) containers: &'a [Simulated<'a>],
    /// Why the pod has no sandbox yet.
    pub(super) no_sandbox: Option<String>,
    /// The reason and the message of a resize that is not granted.
    pub(super) pending_resize: Option<(Reason, String)>,
}

pub(super) fn write(facts: &Facts<'_>, status: &mut PodStatus, now: Timestamp) {
    let shown = status.conditions.get_or_insert_default();
    let is_terminal = facts.phase.is_terminal();
    let was_initialized = conditions::find_true(shown.iter(), INITIALIZED).is_some();
    let report = Report {
        pod: facts.pod,
        phase: facts.phase,
        previous: shown,
        now: stored(now).0,
    };
    let mut reported = report.conditions(&Obstacles {
        sandbox: facts
            .no_sandbox
            .as_deref()
            .or(is_terminal.then_some(NO_SANDBOX)),
        incomplete: names(facts, |container| {
            !was_initialized && container.holds_back_later_ones()
        }),
        unready: names(facts, |container| {
            matches!(container.kind, ContainerKind::App | ContainerKind::Sidecar)
                && !container.is_ready()
        }),
        is_failing: false,
    });
    reported.extend(report.restarting_all(is_restarting_all(facts.containers)));
    match facts.pending_resize.as_ref().filter(|_| !is_terminal) {
        Some((reason, message)) => {
            reported.push(report.true_condition(RESIZE_PENDING, reason.name(), message));
        }
        None => shown.retain(|condition| condition.type_ != RESIZE_PENDING),
    }
    for condition in reported {
        conditions::set(shown, condition);
    }
}

/// Whether a `RestartAllContainers` action has removed the containers, and the first has not started again.
fn is_restarting_all(containers: &[Simulated<'_>]) -> bool {
    containers.first().is_some_and(Simulated::is_removed)
}

/// The names of the containers for which `holds` is true.
fn names<'a>(facts: &Facts<'a>, holds: impl Fn(&Simulated<'_>) -> bool) -> Vec<&'a str> {
    let selected = facts.containers.iter().filter(|container| holds(container));
    selected.map(Simulated::name).collect()
}
