//! Starts one container: writes its directory, starts its supervisor, and waits for its exit.
//!
//! The `inputs` module gathers what the container's OCI configuration needs.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::container::ContainerKind;
use corten_base::tasks::{self, TaskKind};
use corten_base::trace;
use k8s_openapi::api::core::v1::{Container as ContainerSpec, LinuxContainerUser, Pod};
use oci_spec::runtime::Spec;
use tracing::Instrument;

use super::exit::{follow, report_exit};
use super::inputs::configuration;
use super::layout::RunRecord;
use super::{Shared, cpus, file_systems, gvisor, sandbox};
use crate::container::runtime::{Container, StartOutcome, StartRequest};
use crate::container::spec::SpecError;
use crate::container::spec::resources::pod_limits;
use crate::cpus::Workload;
use crate::pod::{Event, PodMachine};
use crate::supervisor::record::{ContainerDir, read_json, write_json};
use crate::traits::ImageRecord;

/// How long the start of a container may go on in a pod that is stopping, before the container is killed.
const START_GRACE: Duration = Duration::from_secs(10);
/// The number of supplemental groups that the status of one container lists.
///
/// Beyond this limit, the status omits the list. The container still has all its groups.
///
/// A pod's status repeats the groups for each container.
const GROUPS_SHOWN_MAX: usize = 256;

/// The inputs for one start of a container.
pub(super) struct Request {
    pub(super) pod: Arc<Pod>,
    pub(super) kind: ContainerKind,
    pub(super) spec: ContainerSpec,
    pub(super) attempt: u32,
    pub(super) image: ImageRecord,
    /// The image reference in the pod spec.
    pub(super) asked: Option<String>,
    pub(super) ips: Vec<IpAddr>,
    /// The name and attempt number of the container whose PID namespace this ephemeral container joins
    /// (`targetContainerName`).
    pub(super) target: Option<(String, u32)>,
}

/// The name and current attempt number of the `targetContainerName` of the ephemeral container `name`, if it has one.
pub(super) fn target_process(machine: &PodMachine, name: &str) -> Option<(String, u32)> {
    let ephemeral = machine.pod.spec.as_ref()?.ephemeral_containers.as_ref()?;
    let target = ephemeral
        .iter()
        .find(|c| c.name == name)?
        .target_container_name
        .clone()?;
    let found = machine.containers.iter().find(|c| c.name() == target)?;
    Some((target, found.restart_count))
}

/// Finds the run of the container `name` whose container ID is `id`.
pub(super) fn container_with_id(shared: &Shared, name: &str, id: &str) -> Option<Container> {
    let runs = super::layout::attempts(&shared.pod_dir().join("containers"));
    runs.into_iter()
        .filter(|(known, _)| known == name)
        .map(|(_, attempt)| shared.container(name, attempt))
        .find(|container| container.id == id)
}

/// Starts a container in a background task, and sends the pod's worker the events about its start and its exit.
pub(super) fn spawn(shared: Arc<Shared>, request: Request) {
    let request = Arc::new(request);
    tasks::spawn("container-start", TaskKind::Background, async move {
        let name = request.spec.name.clone();
        let attempt = request.attempt;
        let span = trace::run("agent", "start container", &shared.pod_ref);
        let begun = std::time::Instant::now();
        let starting = Box::pin(start(&shared, &request).instrument(span));
        let starting = file_systems::with_events(&shared, starting);
        let namespace = &shared.pod_ref.namespace;
        let outcome = shared.context.starts.run(namespace, starting).await;
        shared.link_log(&name, attempt);
        let succeeded = match &outcome {
            Ok(StartOutcome::Ended(exit)) => exit.start_error.is_none(),
            other => other.is_ok(),
        };
        shared
            .context
            .metrics
            .operations
            .runtime("start_container", succeeded, begun);
        match outcome {
            Ok(StartOutcome::Running(started)) => {
                let container = shared.container(&name, attempt);
                let event = Event::Started {
                    container: name.clone(),
                    attempt,
                    id: container.id,
                    at: started.started_at,
                };
                let _ = shared.sender.send(event).await;
                follow(shared, request.spec.clone(), attempt).await;
            }
            Ok(StartOutcome::Ended(exit)) => {
                report_exit(&shared, &request.spec, attempt, exit).await
            }
            Err(error) => {
                let event = Event::CreateFailed {
                    container: name,
                    attempt,
                    reason: error.reason(),
                    message: error.to_string(),
                };
                let _ = shared.sender.send(event).await;
            }
        }
    });
}

async fn start(shared: &Arc<Shared>, request: &Arc<Request>) -> Result<StartOutcome, SpecError> {
    let container = shared.container(&request.spec.name, request.attempt);
    // The container's directory may exist from before a crash of the agent. A container that had started is adopted,
    // and a container that never ran is discarded.
    let create = |error: &dyn std::fmt::Display| SpecError::Create(error.to_string());
    let runtime = &shared.context.runtime;
    if let Some(outcome) = runtime
        .recover(&container)
        .await
        .map_err(|error| create(&error))?
    {
        if let Ok(run) = read_json::<RunRecord>(&container.dir.path("run.json")) {
            report_user(shared, request, run.user).await;
        }
        return Ok(outcome);
    }
    runtime
        .remove(&container)
        .await
        .map_err(|error| create(&error))?;
    let deadline_file = shared.context.fence.permit(&shared.pod_ref.uid).await?;
    let mut config = configuration(shared, request, &container).await?;
    if let Some(devices) = &shared.context.devices {
        config = Box::pin(devices.inject(
            &shared.pod_ref.uid,
            &shared.pod_dir(),
            &request.spec,
            &request.image.config.env,
            config,
        ))
        .await
        .map_err(|error| create(&error))?;
    }
    super::policy_gate::wait(shared, &request.ips).await?;
    let log_path =
        shared
            .context
            .paths
            .log_path(&shared.pod_ref, &request.spec.name, request.attempt);
    let handler = sandbox::handler(shared, &request.pod).await;
    let handler = handler.map_err(|error| create(&error))?;
    let workload = Workload::container(&shared.pod_ref.uid, &request.spec.name);
    cpus::configure(shared, &workload, &mut config);
    let sandbox = gvisor::join(shared, &request.pod, &mut config);
    let run = record_of(request, handler.clone(), &config);
    write_json(&container.dir.path("run.json"), &run).map_err(|error| create(&error))?;
    report_user(shared, request, run.user).await;
    let start = StartRequest {
        cgroup_path: cgroup_path(shared, &container),
        handler,
        config,
        layers: request.image.layers.clone(),
        tty: request.spec.tty == Some(true),
        stdin: request.spec.stdin == Some(true),
        stdin_once: request.spec.stdin_once == Some(true),
        log_path,
        deadline_file,
        sandbox,
        container: container.clone(),
    };
    tokio::select! {
        biased;
        outcome = runtime.start(start) => outcome.map_err(|error| create(&error)),
        never = kill_when_overdue(shared, &container) => match never {},
        never = report_hung_volumes(shared, request) => match never {},
    }
}

/// Names the volume that has stopped answering, if the start of a container takes long in the OCI runtime. Never
/// returns.
async fn report_hung_volumes(shared: &Shared, request: &Request) -> Infallible {
    loop {
        tokio::time::sleep(crate::fs_calls::REPORT_INTERVAL).await;
        if let Err(error) = file_systems::probe_volumes(shared, &request.pod, &request.spec).await {
            file_systems::report(&shared.sender, error.to_string());
        }
    }
}

/// Kills a container whose start hangs in the OCI runtime while its pod is stopping, so that an eviction need not wait
/// for the time limit of the runtime call. Never returns.
pub(super) async fn kill_when_overdue(shared: &Shared, container: &Container) -> Infallible {
    shared.stopping.cancelled().await;
    tokio::time::sleep(START_GRACE).await;
    loop {
        tracing::warn!(
            container = container.id,
            "killing a container whose start does not end"
        );
        let _ = shared.context.runtime.signal(container, 9).await;
        tokio::time::sleep(START_GRACE).await;
    }
}

fn record_of(request: &Request, handler: String, config: &Spec) -> RunRecord {
    // Of the image's configuration, the record keeps only the stop signal. Each run reads back a separate copy of its
    // record, and needs nothing else from the configuration.
    let mut image = request.image.clone();
    image.config = Arc::new(crate::traits::ImageConfig {
        stop_signal: image.config.stop_signal.chars().take(32).collect(),
        ..Default::default()
    });
    RunRecord {
        handler: Some(handler),
        image,
        asked: request.asked.clone(),
        resources: request.spec.resources.clone(),
        pod_limits: Some(pod_limits(&request.pod, &request.spec.name)),
        user: user_of(config),
    }
}

/// The user and groups that the process of an OCI configuration runs as.
fn user_of(config: &Spec) -> Option<LinuxContainerUser> {
    let user = config.process().as_ref()?.user();
    let groups = user
        .additional_gids()
        .as_ref()
        .filter(|it| it.len() <= GROUPS_SHOWN_MAX);
    Some(LinuxContainerUser {
        uid: user.uid().into(),
        gid: user.gid().into(),
        supplemental_groups: groups.map(|list| list.iter().map(|gid| i64::from(*gid)).collect()),
    })
}

async fn report_user(shared: &Shared, request: &Request, user: Option<LinuxContainerUser>) {
    let Some(user) = user else { return };
    let event = Event::Configured {
        container: request.spec.name.clone(),
        attempt: request.attempt,
        user,
    };
    let _ = shared.sender.send(event).await;
}

/// The directory and the record of the container's run before the attempt in `request`, if there was one.
pub(super) fn previous_run(
    shared: &Shared,
    request: &Request,
) -> Option<(ContainerDir, RunRecord)> {
    let attempt = request.attempt.checked_sub(1)?;
    let dir = shared.container(&request.spec.name, attempt).dir;
    let run = read_json(&dir.path("run.json")).ok()?;
    Some((dir, run))
}

/// The container's cgroup path.
pub(super) fn cgroup_path(shared: &Shared, container: &Container) -> String {
    format!("{}/{}", shared.cgroup(), container.id)
}
