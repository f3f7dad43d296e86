//! Renders a pod's status from its state machine. Pure. Conditions of other owners (readiness gates, disruption) are
//! left out.

use std::net::IpAddr;

use corten_api::rules::conditions;
use corten_api::rules::pod::{is_terminal_phase, may_restart_all};
use corten_api::rules::qos::QosClass;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, ContainerUser, HostIP, PodCondition, PodIP, PodStatus,
    VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::backoff;
use super::container::{ContainerMachine, Ended, Run, State};
use super::machine::{
    PodMachine, RESTARTING_ALL, RESTARTING_ALL_MESSAGE, SHOW_ERROR, SetupState, TERMINATION_BY_NODE,
};
use super::resize::{totals, without_inherited};
use super::types::Now;
use crate::container::spec::ContainerKind;

/// Prefix of container ids.
pub const ID_SCHEME: &str = "corten://";

/// The default waiting reason.
const CREATING: &str = "ContainerCreating";

/// The status of the pod.
pub fn render(machine: &PodMachine, now: Now) -> PodStatus {
    let phase = phase(machine);
    let list = |kinds: &[ContainerKind]| -> Vec<ContainerStatus> {
        machine
            .containers
            .iter()
            .filter(|container| kinds.contains(&container.kind))
            .map(|container| container_status(machine, container, now))
            .collect()
    };
    let some = |statuses: Vec<ContainerStatus>| (!statuses.is_empty()).then_some(statuses);
    let pod_ips = if host_network(machine) {
        &machine.host_ips
    } else {
        &machine.ips
    };
    let (reason, message) = match machine.failed.as_ref().filter(|_| is_terminal_phase(phase)) {
        Some((reason, message)) => (Some(reason.clone()), Some(message.clone())),
        None => match machine.pod.status.as_ref().filter(|_| machine.is_frozen()) {
            Some(shown) => (shown.reason.clone(), shown.message.clone()),
            None => (None, None),
        },
    };
    if machine.rejected {
        // No container statuses: clients show the pod's reason only if no container has a state.
        return PodStatus {
            phase: Some(phase.to_owned()),
            reason,
            message,
            qos_class: Some(QosClass::of(&machine.pod).name().to_owned()),
            observed_generation: machine.pod.metadata.generation,
            ..PodStatus::default()
        };
    }
    let allocated = totals(&machine.pod);
    PodStatus {
        resources: machine.actual_totals(&allocated),
        allocated_resources: allocated.requests,
        conditions: Some(conditions(machine, phase, now)),
        phase: Some(phase.to_owned()),
        reason,
        message,
        host_ip: machine.host_ips.first().map(ToString::to_string),
        host_ips: Some(
            one_per_family(&machine.host_ips)
                .map(|ip| HostIP { ip: ip.to_string() })
                .collect(),
        ),
        pod_ip: pod_ips.first().map(ToString::to_string),
        pod_ips: (!pod_ips.is_empty()).then(|| {
            one_per_family(pod_ips)
                .map(|ip| PodIP { ip: ip.to_string() })
                .collect()
        }),
        start_time: Some(Time(machine.start_time)),
        qos_class: Some(QosClass::of(&machine.pod).name().to_owned()),
        init_container_statuses: some(list(&[ContainerKind::Init, ContainerKind::Sidecar])),
        container_statuses: some(list(&[ContainerKind::App])),
        ephemeral_container_statuses: some(list(&[ContainerKind::Ephemeral])),
        observed_generation: machine.pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// The first address of each family. A node may be configured with more, but the API refuses them in a pod's status.
fn one_per_family(ips: &[IpAddr]) -> impl Iterator<Item = &IpAddr> {
    let other = ips.iter().find(|ip| ip.is_ipv4() != ips[0].is_ipv4());
    ips.first().into_iter().chain(other)
}

fn host_network(machine: &PodMachine) -> bool {
    machine.pod.spec.as_ref().and_then(|s| s.host_network) == Some(true)
}

/// The phase. Succeeded and Failed are final, whoever wrote them. A pod that has stopped has one of them, even if it
/// never ran: Jobs wait for that.
pub fn phase(machine: &PodMachine) -> &'static str {
    if machine.is_frozen() {
        let shown = machine.pod.status.as_ref().and_then(|s| s.phase.as_deref());
        return if shown == Some("Succeeded") {
            "Succeeded"
        } else {
            "Failed"
        };
    }
    // A terminal pod leaves quota, scheduling and network policies, so nothing of it may still run.
    if machine.failed.is_some() && (machine.rejected || machine.is_stopped()) {
        return "Failed";
    }
    let apps = machine
        .containers
        .iter()
        .filter(|c| c.kind == ContainerKind::App);
    let apps: Vec<&ContainerMachine> = apps.collect();
    if machine.is_stopped() {
        let succeeded =
            |c: &&ContainerMachine| c.last_exit().is_some_and(|e| e.exit.exit_code == 0);
        return if apps.iter().all(succeeded) {
            "Succeeded"
        } else {
            "Failed"
        };
    }
    let has_run = |c: &&&ContainerMachine| {
        shown_run(machine, c).is_some() || c.ended().is_some() || c.last.is_some()
    };
    if machine.initialized && apps.iter().filter(has_run).count() == apps.len() {
        "Running"
    } else {
        "Pending"
    }
}

/// The run to report as running. One whose postStart hook is pending counts as still starting, unless the pod is
/// terminating.
fn shown_run<'a>(machine: &PodMachine, container: &'a ContainerMachine) -> Option<&'a Run> {
    container
        .run()
        .filter(|run| !run.post_start_pending || machine.stop.is_some())
}

fn container_status(
    machine: &PodMachine,
    container: &ContainerMachine,
    now: Now,
) -> ContainerStatus {
    let (state, last) = states(machine, container, now);
    let run = shown_run(machine, container);
    let ended = container.last_exit();
    let run_id = run.map(|run| &run.id).or(ended.map(|ended| &ended.id));
    let allocated = container.spec.resources.clone();
    let has = match run {
        Some(_) => Some(without_inherited(&container.resources, &container.spec)),
        None => allocated.clone(),
    };
    let image = container.image.as_ref();
    let has_run = run_id.is_some();
    ContainerStatus {
        name: container.name().to_owned(),
        state: Some(state),
        last_state: Some(last.unwrap_or_default()),
        ready: container.is_ready(),
        started: Some(container.is_started()),
        restart_count: i32::try_from(container.restart_count).unwrap_or(i32::MAX),
        image: container.spec.image.clone().unwrap_or_default(),
        image_id: image
            .filter(|_| has_run)
            .map(|i| i.image_id.clone())
            .unwrap_or_default(),
        container_id: run_id.map(|id| format!("{ID_SCHEME}{id}")),
        user: container
            .user
            .clone()
            .filter(|_| has_run)
            .map(|linux| ContainerUser { linux: Some(linux) }),
        volume_mounts: volume_mounts(machine, &container.spec),
        allocated_resources: allocated.and_then(|r| r.requests),
        resources: has.filter(|_| has_run),
        ..ContainerStatus::default()
    }
}

/// What is mounted where.
fn volume_mounts(machine: &PodMachine, container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref()?.iter().map(|mount| {
        let read_only = mount.read_only.filter(|read_only| *read_only);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            volume_status: None,
            read_only,
            recursive_read_only: read_only.map(|_| {
                let possible = machine.recursive_read_only;
                match mount.recursive_read_only.as_deref() {
                    // Without it the container does not start.
                    Some("Enabled") => "Enabled".to_owned(),
                    Some("IfPossible") if possible => "Enabled".to_owned(),
                    _ => "Disabled".to_owned(),
                }
            }),
        }
    });
    Some(mounts.collect()).filter(|mounts: &Vec<_>| !mounts.is_empty())
}

fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message,
        }),
        ..ContainerState::default()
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

/// The final state of a container that never ran, if it was next in turn; the others stay waiting. The figures are those
/// of `TerminatePod` in the kubelet's status manager, which pod failure policies match on.
fn never_ran(machine: &PodMachine, container: &ContainerMachine) -> Option<ContainerState> {
    let is_init =
        |c: &&ContainerMachine| matches!(c.kind, ContainerKind::Init | ContainerKind::Sidecar);
    let inits: Vec<&ContainerMachine> = machine.containers.iter().filter(is_init).collect();
    let has_succeeded = |c: &&ContainerMachine| {
        c.kind == ContainerKind::Init && c.last_exit().is_some_and(|e| e.exit.exit_code == 0)
    };
    // A restarted agent does not know whether the last sidecar had started, and may not take a final state back.
    let shown = machine.pod.status.iter();
    let mut shown = shown.flat_map(|it| it.container_statuses.iter().flatten());
    let is_shown_terminated =
        shown.any(|it| it.state.as_ref().is_some_and(|it| it.terminated.is_some()));
    let was_next = match container.kind {
        ContainerKind::App => {
            machine.initialized || is_shown_terminated || inits.last().is_none_or(has_succeeded)
        }
        ContainerKind::Init | ContainerKind::Sidecar => {
            inits.first().map(|it| it.name()) == Some(container.name())
        }
        ContainerKind::Ephemeral => false,
    };
    was_next.then(|| ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some(
                "The container could not be located when the pod was terminated".to_owned(),
            ),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    })
}

/// The current and the last state of a container.
fn states(
    machine: &PodMachine,
    container: &ContainerMachine,
    now: Now,
) -> (ContainerState, Option<ContainerState>) {
    let last = container.last.as_ref().map(terminated);
    if machine.is_stopped()
        && container.ended().is_none()
        && let Some(state) = last.clone().or_else(|| never_ran(machine, container))
    {
        return (state, None);
    }
    match &container.state {
        State::Running(_) if shown_run(machine, container).is_none() => {
            (waiting(initial_waiting_reason(machine), None), last)
        }
        State::Running(run) => {
            let running = ContainerStateRunning {
                started_at: Some(Time(run.started_at)),
            };
            (
                ContainerState {
                    running: Some(running),
                    ..ContainerState::default()
                },
                last,
            )
        }
        State::Ended(ended) => match awaited_restart(machine, container, ended, now) {
            Some(state) => (state, Some(terminated(ended))),
            None => (terminated(ended), last),
        },
        State::Waiting {
            reason,
            message,
            since,
            pull_failed,
            ..
        } => {
            if *pull_failed && *since + SHOW_ERROR <= now.mono {
                let image = container.spec.image.as_deref().unwrap_or("");
                let cause = message.clone().unwrap_or_default();
                let text = format!("Back-off pulling image \"{image}\": {reason}: {cause}");
                return (waiting("ImagePullBackOff", Some(text)), last);
            }
            let reason = if reason == CREATING {
                initial_waiting_reason(machine)
            } else {
                reason
            };
            (waiting(reason, message.clone()), last)
        }
        State::Pulling | State::Creating => (waiting(initial_waiting_reason(machine), None), last),
    }
}

/// The state of an exited container that has to wait for its next run.
fn awaited_restart(
    machine: &PodMachine,
    container: &ContainerMachine,
    ended: &Ended,
    now: Now,
) -> Option<ContainerState> {
    if machine.stop.is_some() {
        return None;
    }
    if machine.restart_all.supersedes(container) {
        return Some(waiting(
            RESTARTING_ALL,
            Some(RESTARTING_ALL_MESSAGE.to_owned()),
        ));
    }
    let again = container.restarts(machine.restart_policy(), ended.exit.exit_code);
    (again && container.restart_at(ended) > now.mono).then(|| {
        let pod = &machine.pod_ref;
        let delay = go_duration(
            container
                .backoff
                .delay(ended.at)
                .min(backoff::MAX)
                .as_secs(),
        );
        let text = format!(
            "back-off {delay} restarting failed container={} pod={}_{}({})",
            container.name(),
            pod.name,
            pod.namespace,
            pod.uid
        );
        waiting("CrashLoopBackOff", Some(text))
    })
}

/// Seconds as Go writes them.
fn go_duration(seconds: u64) -> String {
    match seconds / 60 {
        0 => format!("{seconds}s"),
        minutes => format!("{minutes}m{}s", seconds % 60),
    }
}

/// The waiting reason of a container that has not started. As upstream, it is `PodInitializing` for all containers of a
/// pod with init containers.
pub fn initial_waiting_reason(machine: &PodMachine) -> &'static str {
    let init = |container: &ContainerMachine| {
        matches!(container.kind, ContainerKind::Init | ContainerKind::Sidecar)
    };
    if machine.containers.iter().any(init) {
        "PodInitializing"
    } else {
        CREATING
    }
}

/// Our conditions, keeping the transition times of those that did not change.
fn conditions(machine: &PodMachine, phase: &str, now: Now) -> Vec<PodCondition> {
    let known = &machine.shown;
    let make = |type_: &str, verdict: Result<(), (&str, String)>| {
        let status = if verdict.is_ok() { "True" } else { "False" };
        let (reason, message) = match verdict {
            Ok(()) => (None, None),
            Err((reason, message)) => (
                Some(reason.to_owned()),
                (!message.is_empty()).then_some(message),
            ),
        };
        let new = PodCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason,
            message,
            last_probe_time: None,
            last_transition_time: Some(Time(now.wall)),
            observed_generation: machine.pod.metadata.generation,
        };
        conditions::succeed(known, new)
    };
    let sandbox = if machine.sandbox == SetupState::Ready {
        Ok(())
    } else {
        Err(("", String::new()))
    };
    let containers_ready = containers_ready(machine, phase);
    let ready = containers_ready.clone().and_then(|()| gates_ready(machine));
    let mut list = vec![
        make("PodReadyToStartContainers", sandbox),
        make("Initialized", initialized(machine, phase)),
        make("Ready", ready),
        make("ContainersReady", containers_ready),
        make("PodScheduled", Ok(())),
    ];
    if phase == "Succeeded" {
        // "Initialized" stays true and says why nothing more will happen.
        list[1].reason = Some("PodCompleted".to_owned());
    }
    if let Some(message) = &machine.disruption {
        let mut target = make("DisruptionTarget", Ok(()));
        target.reason = Some(TERMINATION_BY_NODE.to_owned());
        target.message = Some(message.clone());
        list.push(target);
    }
    list.extend(restarting_all(machine, phase, now));
    if !is_terminal_phase(phase) {
        list.extend(machine.resize_conditions(now));
    }
    for condition in &mut list {
        if condition.reason.as_deref() == Some("") {
            condition.reason = None;
        }
    }
    list
}

/// Only a pod with a rule to restart all containers has this condition.
fn restarting_all(machine: &PodMachine, phase: &str, now: Now) -> Option<PodCondition> {
    machine
        .pod
        .spec
        .as_ref()
        .filter(|spec| may_restart_all(spec))?;
    let (status, reason, message) = match phase {
        "Succeeded" => ("False", Some("PodCompleted"), None),
        "Failed" => ("False", Some("PodFailed"), None),
        _ if machine.is_restarting_all() => (
            "True",
            Some("RestartAllContainersStarted"),
            Some("container exited with restart policy rule"),
        ),
        _ => ("False", None, None),
    };
    let new = PodCondition {
        type_: "AllContainersRestarting".to_owned(),
        status: status.to_owned(),
        reason: reason.map(str::to_owned),
        message: message.map(str::to_owned),
        last_transition_time: Some(Time(now.wall)),
        ..PodCondition::default()
    };
    Some(conditions::succeed(&machine.shown, new))
}

fn names<'a>(containers: impl Iterator<Item = &'a ContainerMachine>) -> String {
    containers
        .map(ContainerMachine::name)
        .collect::<Vec<_>>()
        .join(" ")
}

fn initialized(machine: &PodMachine, phase: &str) -> Result<(), (&'static str, String)> {
    // A restart of all containers does not take the condition back.
    let stays = !machine.restart_all.first_attempts.is_empty()
        && machine
            .shown
            .iter()
            .any(|it| it.type_ == "Initialized" && it.status == "True");
    if machine.initialized || phase == "Succeeded" || stays {
        return Ok(());
    }
    let open = names(machine.containers.iter().filter(|c| match c.kind {
        ContainerKind::Init => !c.is_ready(),
        ContainerKind::Sidecar => !c.is_started(),
        ContainerKind::App | ContainerKind::Ephemeral => false,
    }));
    if open.is_empty() {
        return Ok(());
    }
    Err((
        "ContainersNotInitialized",
        format!("containers with incomplete status: [{open}]"),
    ))
}

fn containers_ready(machine: &PodMachine, phase: &str) -> Result<(), (&'static str, String)> {
    if phase == "Succeeded" {
        return Err(("PodCompleted", String::new()));
    }
    if phase == "Failed" || machine.failed.is_some() {
        return Err(("PodFailed", String::new()));
    }
    let open = names(machine.containers.iter().filter(|c| {
        matches!(c.kind, ContainerKind::App | ContainerKind::Sidecar) && !c.is_ready()
    }));
    if open.is_empty() {
        return Ok(());
    }
    Err((
        "ContainersNotReady",
        format!("containers with unready status: [{open}]"),
    ))
}

fn gates_ready(machine: &PodMachine) -> Result<(), (&'static str, String)> {
    let gates = machine
        .pod
        .spec
        .as_ref()
        .and_then(|s| s.readiness_gates.clone())
        .unwrap_or_default();
    let known = machine
        .pod
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or(&[]);
    for gate in gates {
        let name = gate.condition_type;
        match known.iter().find(|c| c.type_ == name) {
            Some(condition) if condition.status == "True" => {}
            found => {
                let what = if found.is_some() {
                    format!(
                        "the status of pod readiness gate \"{name}\" is not \"True\", but False"
                    )
                } else {
                    format!(
                        "corresponding condition of pod readiness gate \"{name}\" does not exist."
                    )
                };
                return Err(("ReadinessGatesNotReady", what));
            }
        }
    }
    Ok(())
}
