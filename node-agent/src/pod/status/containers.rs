//! Renders the statuses of a pod's containers. Pure.
//!
//! Invariant: a status describes the container's latest run until the next one has started. That includes its image and
//! its restart count.

use corten_api::rules::container::ContainerKind;
use corten_api::rules::container_status::{
    self, RESTARTING_ALL, RESTARTING_ALL_MESSAGE, volume_mounts, waiting,
};
use corten_api::rules::pod::may_restart_all;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStatus, ContainerUser,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::ID_SCHEME;
use crate::pod::container::{ContainerMachine, Ended, Run, RunImage};
use crate::pod::machine::PodMachine;
use crate::pod::resize::without_inherited;
use crate::pod::types::Now;

/// The size of the termination messages in one pod's status, divided equally among its containers.
///
/// Beyond this limit, a message is cut off at its container's share.
///
/// The kubelet does the same (`pkg/kubelet/status/status_manager.go`).
const MESSAGES_BYTES_MAX: usize = 12 * 1024;

/// The container's current run, if the status should report it as running. A container whose `postStart` hook is
/// pending counts as still starting, unless the pod is terminating.
pub(super) fn shown_run<'a>(
    machine: &PodMachine,
    container: &'a ContainerMachine,
) -> Option<&'a Run> {
    container
        .run()
        .filter(|run| !run.post_start_pending || machine.stop.is_some())
}

pub(super) fn container_status(
    machine: &PodMachine,
    container: &ContainerMachine,
    now: Now,
) -> ContainerStatus {
    let (mut state, last_state) = states(machine, container, now);
    if state.terminated.is_none()
        && let Some(recorded) = recorded_success(machine, container)
    {
        state = recorded.clone();
    }
    let mut last_state = last_state.unwrap_or_default();
    let ends = [&mut state.terminated, &mut last_state.terminated];
    for message in ends
        .into_iter()
        .flatten()
        .filter_map(|end| end.message.as_mut())
    {
        message
            .truncate(message.floor_char_boundary(MESSAGES_BYTES_MAX / machine.containers.len()));
    }
    let run = shown_run(machine, container);
    let is_between_runs = run.is_none() && container.ended().is_none();
    // A `RestartAllContainers` action removes the containers' runs, and increases their restart counts at once instead
    // of at the next start.
    let is_reset = is_between_runs && machine.restart_all.has_reset(container);
    let restarts = container
        .restart_count
        .saturating_sub(u32::from(is_between_runs && !is_reset));
    let status = ContainerStatus {
        name: container.name().to_owned(),
        state: Some(state),
        last_state: Some(last_state),
        ready: container.is_ready(),
        started: (container.kind != ContainerKind::Ephemeral).then(|| container.is_started()),
        restart_count: i32::try_from(restarts).unwrap_or(i32::MAX),
        image: container.spec.image.clone().unwrap_or_default(),
        volume_mounts: volume_mounts(&container.spec, machine.recursive_read_only),
        ..ContainerStatus::default()
    };
    let run_id = run
        .map(|run| &run.id)
        .or(container.last_exit().map(|ended| &ended.id));
    let Some(run_id) = run_id.filter(|_| !is_reset) else {
        return status;
    };
    let allocated = container.spec.resources.clone().unwrap_or_default();
    let RunImage {
        reference,
        id,
        stop_signal,
    } = container.run_image.clone().unwrap_or_default();
    ContainerStatus {
        container_id: Some(format!("{ID_SCHEME}{run_id}")),
        image: reference,
        image_id: id,
        stop_signal,
        user: container
            .user
            .clone()
            .map(|linux| ContainerUser { linux: Some(linux) }),
        allocated_resources: allocated.requests.clone(),
        resources: Some(match run {
            Some(_) => without_inherited(&container.resources, &container.spec),
            None => allocated,
        }),
        ..status
    }
}

/// The current and the last state of a container.
pub fn states(
    machine: &PodMachine,
    container: &ContainerMachine,
    now: Now,
) -> (ContainerState, Option<ContainerState>) {
    if let Some(run) = shown_run(machine, container) {
        let started_at = Some(Time(run.started_at));
        let running = ContainerState {
            running: Some(ContainerStateRunning { started_at }),
            ..ContainerState::default()
        };
        return (running, container.last.as_ref().map(terminated));
    }
    // The kubelet does not try to start the containers of a deleted pod, so their statuses show no start failure.
    let failure = machine
        .start_failure(container, now)
        .filter(|_| !machine.is_deleted());
    let failure = failure.map(|failure| waiting(&failure.reason, Some(failure.message)));
    let not_started = container_status::not_started(&machine.pod);
    let Some(latest) = container.last_exit() else {
        let final_state = machine
            .is_stopped()
            .then(|| never_ran(machine, container))
            .flatten();
        return (final_state.or(failure).unwrap_or(not_started), None);
    };
    let next = if machine.stop.is_some() {
        None
    } else if machine.restart_all.supersedes(container)
        || (failure.is_none() && machine.is_just_reset(container))
    {
        Some(waiting(
            RESTARTING_ALL,
            Some(RESTARTING_ALL_MESSAGE.to_owned()),
        ))
    } else {
        failure.or(hides_exit(machine, container, latest).then_some(not_started))
    };
    let earlier = match container.ended() {
        Some(_) => container.last.as_ref(),
        None => container.before_last.as_deref(),
    };
    match next {
        Some(waiting) => (waiting, Some(terminated(latest))),
        None => (terminated(latest), earlier.map(terminated)),
    }
}

/// The terminated state that the API already has for a successful init container, if the API server would refuse to
/// change that state. The status keeps this state while the container runs again in a new sandbox, because the rest of
/// the status must still be written, above all the pod's new address.
fn recorded_success<'a>(
    machine: &'a PodMachine,
    container: &ContainerMachine,
) -> Option<&'a ContainerState> {
    let may_run_again =
        machine.restart_policy() == "Always" || may_restart_all(machine.pod.spec.as_ref()?);
    if container.kind != ContainerKind::Init || may_run_again {
        return None;
    }
    let statuses = machine
        .pod
        .status
        .as_ref()?
        .init_container_statuses
        .as_ref()?;
    let state = statuses
        .iter()
        .find(|status| status.name == container.name())?
        .state
        .as_ref()?;
    (state.terminated.as_ref()?.exit_code == 0).then_some(state)
}

/// Whether the container's status must hide its `latest` exit, because the container runs again although its restart
/// policy makes that exit final. If the status showed the container as terminated, the API server would refuse every
/// later status in which it runs.
fn hides_exit(machine: &PodMachine, container: &ContainerMachine, latest: &Ended) -> bool {
    let policy = machine.restart_policy();
    let is_final = !container.restarts_by_policy(policy, latest.exit.exit_code);
    match container.ended() {
        Some(_) => is_final && container.restarts(policy, latest.exit.exit_code),
        None => is_final || machine.restart_all.has_reset(container),
    }
}

fn terminated(ended: &Ended) -> ContainerState {
    let exit = &ended.exit;
    let epoch = jiff::Timestamp::UNIX_EPOCH;
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(format!("{ID_SCHEME}{}", ended.id)),
            exit_code: exit.exit_code,
            signal: None,
            reason: Some(ended.reason.clone()),
            message: exit.start_error.clone().or_else(|| exit.message.clone()),
            started_at: Some(Time(exit.started_at.unwrap_or(epoch))),
            finished_at: Some(Time(exit.finished_at)),
        }),
        ..ContainerState::default()
    }
}

/// The terminated state for a container of a stopped pod that never ran, if the container was next to start.
fn never_ran(machine: &PodMachine, container: &ContainerMachine) -> Option<ContainerState> {
    // App containers that the API shows as terminated stay terminated. A restarted agent does not know whether the last
    // sidecar had started, and must not take back a final state.
    let shown = machine.pod.status.iter();
    let mut shown = shown.flat_map(|it| it.container_statuses.iter().flatten());
    let is_shown_terminated = shown.any(|status| {
        status
            .state
            .as_ref()
            .is_some_and(|state| state.terminated.is_some())
    });
    let is_initialized = machine.initialized || is_shown_terminated;
    container_status::never_ran(
        &machine.pod,
        container.kind,
        container.name(),
        is_initialized,
    )
}
