//! Renders the conditions of a pod that its node owns. Pure.

use corten_api::rules::container::ContainerKind;
use corten_api::rules::pod_status::{INITIALIZED, NO_SANDBOX, Obstacles, Report};
use corten_api::rules::{PodPhase, conditions};
use k8s_openapi::api::core::v1::PodCondition;

use crate::pod::container::ContainerMachine;
use crate::pod::machine::{PodMachine, SetupState, TERMINATION_BY_NODE};
use crate::pod::types::Now;

/// Renders the pod conditions that the node agent owns. A condition that did not change keeps its transition time.
pub(super) fn render(machine: &PodMachine, phase: PodPhase, now: Now) -> Vec<PodCondition> {
    let report = Report {
        pod: &machine.pod,
        phase,
        previous: &machine.shown,
        now: now.wall,
    };
    let mut list = report.conditions(&Obstacles {
        sandbox: sandbox_problem(machine),
        incomplete: incomplete(machine),
        unready: names(machine, |container| {
            matches!(container.kind, ContainerKind::App | ContainerKind::Sidecar)
                && !container.is_ready()
        }),
        is_failing: machine.failed.is_some(),
    });
    if let Some(message) = &machine.disruption {
        list.push(report.true_condition("DisruptionTarget", TERMINATION_BY_NODE, message));
    }
    list.extend(report.restarting_all(machine.is_restarting_all()));
    if !phase.is_terminal() {
        list.extend(machine.resize_conditions(now));
    }
    list
}

/// The names of the init containers and sidecars that the pod's initialization waits for.
fn incomplete(machine: &PodMachine) -> Vec<&str> {
    // Init containers run again in a new sandbox and after a `RestartAllContainers` action. In both cases the
    // `Initialized` condition stays true.
    let has_run = |container: &ContainerMachine| {
        container.kind == ContainerKind::App && container.last_exit().is_some()
    };
    let runs_again =
        !machine.restart_all.first_attempts.is_empty() || machine.containers.iter().any(has_run);
    let stays = runs_again && conditions::find_true(&machine.shown, INITIALIZED).is_some();
    if machine.initialized || stays {
        return Vec::new();
    }
    names(machine, |container| match container.kind {
        ContainerKind::Init => !container.is_ready(),
        // A sidecar of a stopping pod counts as incomplete. Otherwise the `Initialized` condition would be true for
        // only a moment.
        ContainerKind::Sidecar => !container.is_started() || machine.stop.is_some(),
        ContainerKind::App | ContainerKind::Ephemeral => false,
    })
}

/// Why the pod has no usable sandbox. `None` if it has one.
fn sandbox_problem(machine: &PodMachine) -> Option<&'static str> {
    if !machine.shows_sandbox {
        return Some(NO_SANDBOX);
    }
    (machine.sandbox != SetupState::Ready).then_some("pod sandbox is not ready")
}

/// The names of the pod's containers for which `holds` is true.
fn names(machine: &PodMachine, holds: impl Fn(&ContainerMachine) -> bool) -> Vec<&str> {
    let selected = machine
        .containers
        .iter()
        .filter(|container| holds(container));
    selected.map(ContainerMachine::name).collect()
}
