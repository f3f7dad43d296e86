//! Adopts a pod after a restart of the node agent. Running containers keep running with the same PIDs, and exited
//! containers keep their history. The state is read from the directories that `layout` describes. Steps that the
//! restart interrupted are repeated later.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::rules::container::ContainerKind;
use corten_base::tasks::{self, TaskKind};

use super::layout::{RunRecord, attempts, read_first_attempts};
use super::{Shared, exit, gvisor, sandbox};
use crate::container::runtime::StartOutcome;
use crate::container::spec::resources::{inherit, pod_limits};
use crate::pod::PodMachine;
use crate::pod::container::{ContainerMachine, Ended, State};
use crate::pod::machine::SetupState;
use crate::pod::types::Now;
use crate::supervisor::record::{boot_id, read_json};

/// Restores the pod's state machine from the records on disk, and waits in the background for the exit of each
/// container that still runs.
pub(super) async fn adopt(shared: &Arc<Shared>, machine: &mut PodMachine) {
    let mut runs: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for (name, attempt) in attempts(&shared.pod_dir().join("containers")) {
        // The link to the container's log is made again, because an earlier agent may have been killed before it made
        // the link.
        shared.link_log(&name, attempt);
        runs.entry(name).or_default().push(attempt);
    }
    if runs.is_empty() && shared.sandbox_record().is_none() {
        return;
    }
    machine.shows_sandbox |= !runs.is_empty();
    settle_starts(shared, &runs).await;
    let now = shared.context.now();
    machine.restart_all.first_attempts = read_first_attempts(&shared.pod_dir());
    adopt_sandbox(shared, machine).await;
    let sound = machine.sandbox == SetupState::Ready;
    if super::read_allocation(&shared.pod_dir()).is_some() {
        machine.resize.invalidate();
    }
    for container in &mut machine.containers {
        let Some(mut attempts) = runs.remove(container.name()) else {
            continue;
        };
        attempts.sort_unstable();
        adopt_container(shared, container, &attempts, sound, now).await;
    }
    super::waits::restore(&shared.pod_dir(), &mut machine.containers, now);
    machine.initialized = machine.containers.iter().any(|container| {
        container.kind == ContainerKind::App
            && (container.run().is_some() || container.ended().is_some())
    });
    let is_running_init = |container: &ContainerMachine| {
        matches!(container.kind, ContainerKind::Init | ContainerKind::Sidecar)
            && container.run().is_some()
    };
    machine.init_position = machine
        .containers
        .iter()
        .rposition(is_running_init)
        .unwrap_or(0);
    if !sound {
        machine.sandbox_lost();
    }
    let running = machine
        .containers
        .iter()
        .filter(|c| c.run().is_some())
        .count();
    tracing::info!(pod = %shared.pod_ref, running, "pod adopted");
}

/// Waits concurrently for the container starts that an earlier agent has begun, and kills the containers whose start
/// hangs.
async fn settle_starts(shared: &Shared, runs: &BTreeMap<String, Vec<u32>>) {
    let runtime = &shared.context.runtime;
    let starting = runs
        .iter()
        .filter_map(|(name, attempts)| Some(shared.container(name, *attempts.iter().max()?)))
        .filter(|run| run.dir.is_supervised() && run.dir.started().is_none());
    let settling = Vec::from_iter(starting).into_iter().map(|run| async move {
        if matches!(runtime.recover(&run).await, Ok(None)) {
            let _ = runtime.signal(&run, 9).await;
        }
    });
    futures::future::join_all(settling).await;
}

/// Adopts the pod's sandbox if it was created in this boot and the pod network still knows it. Volumes are not adopted
/// but always set up again, which is idempotent and fills the worker's map of volume paths.
async fn adopt_sandbox(shared: &Arc<Shared>, machine: &mut PodMachine) {
    let Some(record) = shared.sandbox_record() else {
        return;
    };
    let sandbox = shared.sandbox(&machine.pod);
    if record.boot_id != boot_id() || !shared.context.runtime.has_sandbox(&sandbox) {
        return;
    }
    if gvisor::is_dead(shared).await {
        return;
    }
    let ips = match sandbox.netns() {
        Some(netns) => {
            let request = sandbox::network_request(shared, &machine.pod, netns);
            match shared.context.network.check(&request).await {
                Ok(ips) => ips,
                Err(error) => {
                    tracing::warn!(pod = %shared.pod_ref, %error, "the pod's network must be rebuilt");
                    return;
                }
            }
        }
        None => Vec::new(),
    };
    machine.sandbox = SetupState::Ready;
    machine.ips = ips;
    gvisor::watch(shared);
}

async fn adopt_container(
    shared: &Arc<Shared>,
    container: &mut ContainerMachine,
    attempts: &[u32],
    sandbox_sound: bool,
    now: Now,
) {
    let mut history = attempts.iter().rev();
    for attempt in history.by_ref() {
        let run = shared.container(container.name(), *attempt);
        let outcome = match shared.context.runtime.recover(&run).await {
            Ok(outcome) => outcome,
            Err(error) => {
                tracing::error!(pod = %shared.pod_ref, container = container.name(), %error, "cannot recover the container");
                continue;
            }
        };
        let record: Option<RunRecord> = read_json(&run.dir.path("run.json")).ok();
        match outcome {
            // This attempt's container was only partly created. The next start of the same attempt cleans it up.
            None => container.restart_count = *attempt,
            Some(outcome) => {
                container.restart_count = *attempt;
                let allocated = container.spec.resources.clone();
                let had = record.as_ref().and_then(|record| record.resources.clone());
                // The record of a container that release 0.1 started has no pod-level limits, so the limits in the
                // pod's spec are assumed. The pod's cgroup already enforces them on the container, which therefore
                // needs no resize.
                let limits = record.as_ref().and_then(|record| record.pod_limits.clone());
                let limits = limits.unwrap_or_else(|| pod_limits(&shared.first, container.name()));
                container.resources = inherit(had.or(allocated).unwrap_or_default(), limits);
                // The image reference that the run was started with is restored, because the pod's spec may have
                // changed while no agent was running.
                container.asked = record.as_ref().and_then(|record| record.asked.clone());
                container.user = record.as_ref().and_then(|record| record.user.clone());
                container.image = record.map(|record| Box::new(record.image));
                take_run(shared, container, *attempt, outcome, sandbox_sound, now).await;
                break;
            }
        }
    }
    if let Some(attempt) = history.next() {
        let run = shared.container(container.name(), *attempt);
        if let Some(exit) = run.dir.exit() {
            let exit = exit::exit_of(shared, &container.spec, *attempt, &run, exit).await;
            let mut past = ContainerMachine::new(container.kind, container.spec.clone());
            past.exited(run.id, exit, now);
            container.last = past.ended().cloned();
        }
    }
}

async fn take_run(
    shared: &Arc<Shared>,
    container: &mut ContainerMachine,
    attempt: u32,
    outcome: StartOutcome,
    sandbox_sound: bool,
    now: Now,
) {
    let run = shared.container(container.name(), attempt);
    match outcome {
        StartOutcome::Running(started) => {
            container.started(run.id.clone(), started.started_at, now);
            if let Some(run) = container.run_mut() {
                // An adopted container's `postStart` hook is treated as done. The hook either ran or was interrupted
                // when the earlier agent process ended, and it must never run twice.
                run.post_start_pending = false;
            }
            restore_probes(shared, container);
            if !sandbox_sound {
                // The container is killed, because its sandbox and IP addresses are gone. It must start again in a new
                // sandbox.
                let _ = shared.context.runtime.signal(&run, 9).await;
            }
            let follow = exit::follow(shared.clone(), container.spec.clone(), attempt);
            tasks::spawn("container-follow", TaskKind::Background, follow);
        }
        StartOutcome::Ended(record) => {
            let exit = exit::exit_of(shared, &container.spec, attempt, &run, record).await;
            let ago = now.wall.duration_since(exit.finished_at);
            let at = now.mono.saturating_sub(ago.try_into().unwrap_or_default());
            container.exited(run.id, exit, now);
            if let State::Ended(Ended { at: ended_at, .. }) = &mut container.state {
                *ended_at = at;
            }
        }
    }
}

/// Restores the startup and readiness verdicts of an adopted container from the pod's last stored status. They hold
/// until a probe says otherwise, because adoption must not make a ready pod unready.
fn restore_probes(shared: &Arc<Shared>, container: &mut ContainerMachine) {
    let Some(pod) = crate::paths::read_pod(&shared.pod_dir()) else {
        return;
    };
    let Some(status) = pod.status else { return };
    let lists = [status.container_statuses, status.init_container_statuses];
    let shown = lists
        .into_iter()
        .flatten()
        .flatten()
        .find(|s| s.name == container.name());
    let Some(run) = container.run_mut() else {
        return;
    };
    let id = format!("{}{}", crate::pod::status::ID_SCHEME, run.id);
    let Some(shown) = shown.filter(|s| s.container_id.as_deref() == Some(id.as_str())) else {
        return;
    };
    if shown.started == Some(true)
        && let Some(probe) = &mut run.startup
    {
        probe.verdict = Some(true);
    }
    if shown.ready
        && let Some(probe) = &mut run.readiness
    {
        probe.verdict = Some(true);
    }
}
