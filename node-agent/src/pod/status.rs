//! Renders a pod's status from its state machine. Pure. Conditions of other owners (readiness gates, disruption) are
//! left out.

mod conditions;
mod containers;

use std::net::IpAddr;

use corten_api::rules::container::ContainerKind;
use corten_api::rules::pod_status::{active_phase, final_phase};
use corten_api::rules::qos::QosClass;
use corten_api::rules::resize::totals;
use corten_api::rules::{PodPhase, container_status};
use k8s_openapi::api::core::v1::{ContainerStatus, HostIP, PodIP, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

pub use self::containers::states;
use self::containers::{container_status, shown_run};
use super::container::ContainerMachine;
use super::machine::PodMachine;
use super::types::Now;

/// Prefix of container ids.
pub const ID_SCHEME: &str = "corten://";

/// The status of the pod.
pub fn render(machine: &PodMachine, now: Now) -> PodStatus {
    let phase = phase(machine);
    let list = |kinds| container_statuses(machine, kinds, now);
    let pod_ips = if host_network(machine) {
        machine.host_ips.as_slice()
    } else if machine.shows_sandbox {
        machine.ips.as_slice()
    } else {
        &[]
    };
    let (reason, message) = match machine.failed.as_ref().filter(|_| phase.is_terminal()) {
        Some((reason, message)) => (Some(reason.clone()), Some(message.clone())),
        None => match machine.pod.status.as_ref().filter(|_| machine.is_frozen()) {
            Some(shown) => (shown.reason.clone(), shown.message.clone()),
            None => (None, None),
        },
    };
    if machine.rejected {
        // A rejected pod gets no container statuses, because clients show the pod's reason only if no container has a
        // state.
        return PodStatus {
            phase: Some(phase.to_string()),
            reason,
            message,
            start_time: Some(Time(machine.start_time)),
            qos_class: Some(QosClass::of(&machine.pod).name().to_owned()),
            observed_generation: machine.pod.metadata.generation,
            ..PodStatus::default()
        };
    }
    let allocated = totals(&machine.pod);
    PodStatus {
        resources: machine.actual_totals(&allocated),
        allocated_resources: allocated.requests,
        conditions: Some(conditions::render(machine, phase, now)),
        phase: Some(phase.to_string()),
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
        init_container_statuses: list(&[ContainerKind::Init, ContainerKind::Sidecar]),
        container_statuses: list(&[ContainerKind::App]),
        ephemeral_container_statuses: list(&[ContainerKind::Ephemeral]),
        observed_generation: machine.pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// The statuses of the pod's containers of the given `kinds`.
fn container_statuses(
    machine: &PodMachine,
    kinds: &[ContainerKind],
    now: Now,
) -> Option<Vec<ContainerStatus>> {
    let containers = machine.containers.iter();
    let mut statuses: Vec<ContainerStatus> = containers
        .filter(|container| kinds.contains(&container.kind))
        .map(|container| container_status(machine, container, now))
        .collect();
    if !kinds.contains(&ContainerKind::Init) {
        container_status::sort(&mut statuses);
    }
    (!statuses.is_empty()).then_some(statuses)
}

/// The first address of each family. A node may be configured with more, but the API refuses them in a pod's status.
fn one_per_family(ips: &[IpAddr]) -> impl Iterator<Item = &IpAddr> {
    let other = ips.iter().find(|ip| ip.is_ipv4() != ips[0].is_ipv4());
    ips.first().into_iter().chain(other)
}

fn host_network(machine: &PodMachine) -> bool {
    machine.pod.spec.as_ref().and_then(|s| s.host_network) == Some(true)
}

/// The pod's phase. Succeeded and Failed are final, whoever wrote them. A pod that has stopped is Succeeded or Failed
/// even if it never ran, because Jobs wait for a terminal phase.
pub fn phase(machine: &PodMachine) -> PodPhase {
    if machine.is_frozen() {
        return if corten_api::rules::pod::phase(&machine.pod) == PodPhase::Succeeded {
            PodPhase::Succeeded
        } else {
            PodPhase::Failed
        };
    }
    // A pod in a terminal phase no longer counts for quota, scheduling and network policies. So a failed pod shows as
    // Failed only once none of its containers runs.
    if machine.failed.is_some() && (machine.rejected || machine.is_stopped()) {
        return PodPhase::Failed;
    }
    let apps = machine
        .containers
        .iter()
        .filter(|c| c.kind == ContainerKind::App);
    if machine.is_stopped() {
        return final_phase(apps.map(|app| Some(app.last_exit()?.exit.exit_code)));
    }
    let has_run = |app: &ContainerMachine| {
        shown_run(machine, app).is_some() || app.ended().is_some() || app.last.is_some()
    };
    active_phase(machine.initialized, apps.map(has_run))
}
