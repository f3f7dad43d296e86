//! Performs the actions of a pod's state machine. Each action runs in its own task and reports back with one event.
//! Failures are reported as events too.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::tasks::{self, TaskKind};
use k8s_openapi::api::core::v1::{
    Container as ContainerSpec, LifecycleHandler, Pod, Probe, Secret,
};
use tokio::sync::mpsc;

use super::{Shared, cpus, file_systems, sandbox, start, subpath};
use crate::container::spec::unused_volumes;
use crate::pod::machine::SetupState;
use crate::pod::{Action, Event, PodMachine, stop_signal};
use crate::probes::{self, ProbeError, ProbeKind, ProbeOutcome};
use crate::traits::{
    ImageError, ImageRequest, PodIps, PullPolicy, PullProgress, PullSecret, SetupError,
    SourceError, VolumeRequest,
};

/// Performs one action of the pod's state machine. `Report` and `Finish` are ignored here, because the worker handles
/// them itself.
pub(super) fn perform(shared: &Arc<Shared>, machine: &PodMachine, action: Action) {
    let pod = machine.pod.clone();
    let shared = shared.clone();
    match action {
        Action::SetupVolumes => run(&shared, setup_volumes(shared.clone(), pod)),
        Action::TeardownVolumes => run(&shared, teardown_volumes(shared.clone())),
        Action::CreateSandbox => run(&shared, sandbox::create(shared.clone(), pod)),
        Action::RemoveSandbox => run(&shared, sandbox::remove(shared.clone(), pod)),
        Action::PullImage { container } => {
            let Some(spec) = spec_of(machine, &container) else {
                return;
            };
            run(&shared, pull(shared.clone(), pod, spec));
        }
        Action::Start {
            container,
            attempt,
            image,
        } => {
            let Some(entry) = machine.containers.iter().find(|c| c.name() == container) else {
                return;
            };
            let request = start::Request {
                pod,
                kind: entry.kind,
                spec: entry.spec.clone(),
                attempt,
                image: *image,
                asked: entry.asked.clone(),
                ips: machine.ips.clone(),
                target: start::target_process(machine, &container),
            };
            start::spawn(shared, request);
        }
        Action::Resize { containers } => {
            run(
                &shared,
                super::resize::resize(shared.clone(), pod, containers),
            );
        }
        Action::Terminate { container, id } => {
            let found = machine.containers.iter().find(|c| c.name() == container);
            let signal = found.map_or(stop_signal::DEFAULT, stop_signal::number);
            run_signal(shared, container, id, signal);
        }
        Action::Kill { container, id } => run_signal(shared, container, id, 9),
        Action::Remove { container, id } => remove(shared, container, id),
        Action::PostStart { .. } | Action::PreStop { .. } | Action::Probe { .. } => {
            perform_check(shared, machine, action);
        }
        Action::Report { .. } | Action::Finish => {}
    }
}

fn spec_of(machine: &PodMachine, name: &str) -> Option<ContainerSpec> {
    machine
        .containers
        .iter()
        .find(|c| c.name() == name)
        .map(|c| c.spec.clone())
}

/// Runs `work` in a new task, and sends the resulting event to the pod's worker.
fn run(shared: &Arc<Shared>, work: impl Future<Output = Event> + Send + 'static) {
    let shared = shared.clone();
    let work = file_systems::with_events(&shared, Box::pin(work));
    tasks::spawn("pod-action", TaskKind::Background, async move {
        let started = std::time::Instant::now();
        let event = work.await;
        shared.context.metrics.operations.action(&event, started);
        // The send fails only if the pod's worker has ended, in which case nobody needs the event.
        let _ = shared.sender.send(event).await;
    });
}

fn volume_request(shared: &Shared, mut pod: Arc<Pod>, pod_ips: PodIps) -> VolumeRequest {
    // Volumes that no container uses are skipped, as by the kubelet. Helm charts declare such volumes, even for Secrets
    // that do not exist.
    let unused = unused_volumes(&pod);
    if !unused.is_empty()
        && let Some(spec) = &mut Arc::make_mut(&mut pod).spec
        && let Some(volumes) = &mut spec.volumes
    {
        volumes.retain(|volume| !unused.contains(&volume.name));
    }
    VolumeRequest {
        host_ips: shared.context.host_ips.of(&pod),
        pod,
        pod_ref: shared.pod_ref.clone(),
        pod_dir: shared.pod_dir(),
        pod_ips,
        node_name: shared.context.node_name.clone(),
        node_allocatable: shared.context.allocatable.clone(),
        stopping: shared.stopping.clone(),
    }
}

async fn setup_volumes(shared: Arc<Shared>, pod: Arc<Pod>) -> Event {
    super::layout::write_record(&shared, &pod);
    // Devices share the life cycle of volumes: ready before the first container, released after the last.
    if let Some(devices) = &shared.context.devices {
        let failed = |reason, error: SetupError| Event::DevicesFailed {
            reason,
            message: error.to_string(),
        };
        if let Err(error) = devices.prepare(&pod, &shared.pod_dir()).await {
            return failed("FailedPrepareDynamicResources", error);
        }
        if let Err(error) = Box::pin(devices.allocations.allocate(&pod, &shared.pod_dir())).await {
            return failed("FailedAllocateDevices", error);
        }
    }
    if let Err(error) = cpus::prepare(&shared, &pod).await {
        return Event::DevicesFailed {
            reason: cpus::FAILED,
            message: error.to_string(),
        };
    }
    let request = volume_request(&shared, pod, Vec::new());
    let prepared = async {
        let mut volumes = shared.context.volumes.setup(&request).await?;
        super::image_volumes::setup(&shared, &request.pod, &mut volumes)
            .await
            .map(|()| volumes)
    };
    match prepared.await {
        Ok(volumes) => {
            *shared.volumes.lock() = volumes;
            Event::VolumesReady
        }
        Err(error) if matches!(error.cause, SetupError::AttachLimit) => Event::OverAttachLimit {
            message: error.to_string(),
        },
        Err(error) => Event::VolumesFailed {
            message: error.to_string(),
        },
    }
}

/// Updates the content of a pod's volumes in a background task. A failure is logged, and the next periodic refresh
/// tries again.
pub(super) fn refresh_volumes(shared: &Arc<Shared>, machine: &PodMachine) {
    if !machine.has_volumes || machine.volumes == SetupState::Making || machine.stop.is_some() {
        return;
    }
    let request = volume_request(shared, machine.pod.clone(), machine.ips.clone());
    let shared = shared.clone();
    tasks::spawn("volume-refresh", TaskKind::Background, async move {
        if let Err(error) = shared.context.volumes.refresh(&request).await {
            tracing::warn!(pod = %shared.pod_ref, %error, "volumes not refreshed");
        }
    });
}

async fn teardown_volumes(shared: Arc<Shared>) -> Event {
    let dir = shared.pod_dir();
    // The CPUs are released first, because an unmount can take long.
    let released = cpus::release(&shared).await;
    subpath::unmount_all(&dir).await;
    let result = shared.context.volumes.teardown(&shared.pod_ref, &dir).await;
    let mut error = result.err().map(|error| error.cause).or(released.err());
    if let Some(devices) = &shared.context.devices {
        error = error.or(devices.allocations.release(&shared.pod_ref.uid, &dir).err());
        error = error.or(devices.unprepare(&shared.pod_ref.uid).await.err());
    }
    Event::VolumesGone {
        error: error.map(|error| error.to_string()),
    }
}

async fn pull(shared: Arc<Shared>, pod: Arc<Pod>, spec: ContainerSpec) -> Event {
    let container = spec.name.clone();
    let image = spec.image.clone().unwrap_or_default();
    let (secrets, missing_secrets) = pull_secrets(&shared, &pod).await;
    let request = ImageRequest {
        policy: PullPolicy::of(spec.image_pull_policy.as_deref(), &image),
        secrets,
        pod: shared.pod_ref.clone(),
        image,
    };
    let (progress, mut updates) = mpsc::channel(16);
    let pulling = shared
        .context
        .images
        .ensure_present(&request, Some(progress));
    tokio::pin!(pulling);
    let result = loop {
        tokio::select! {
            biased;
            // If the pod's worker ends, stop waiting for the image pull. The downloads go on if another pod waits for
            // the same image.
            () = shared.sender.closed() => return Event::Tick,
            Some(step) = updates.recv() => {
                if step == PullProgress::Started {
                    let _ = shared.sender.send(Event::Pulling { container: container.clone() }).await;
                }
            }
            result = &mut pulling => break result,
        }
    };
    match result {
        Ok(ensured) => {
            let pulled = ensured.pulled.map(|outcome| {
                let seconds = |duration: Duration| format!("{:.3}s", duration.as_secs_f64());
                format!(
                    "in {} ({} including waiting). Image size: {} bytes.",
                    seconds(outcome.took),
                    seconds(outcome.took_with_waiting),
                    outcome.bytes
                )
            });
            Event::ImageReady {
                container,
                image: Box::new(ensured.record),
                pulled,
            }
        }
        Err(error) => {
            report_missing_secrets(&shared, &missing_secrets, &error).await;
            image_failed(container, &error)
        }
    }
}

fn image_failed(container: String, error: &ImageError) -> Event {
    Event::ImageFailed {
        container,
        reason: error.reason(),
        message: error.to_string(),
        backs_off: error.backs_off(),
    }
}

/// The registry credentials in an image pull Secret, as bytes. All waiting pulls share the Secret with the agent's
/// cache instead of copying it.
struct DockerConfig(Arc<Secret>);

impl AsRef<[u8]> for DockerConfig {
    fn as_ref(&self) -> &[u8] {
        let data = self.0.data.as_ref();
        let content = data.and_then(|it| it.get(".dockerconfigjson").or(it.get(".dockercfg")));
        content.map(|it| it.0.as_slice()).unwrap_or_default()
    }
}

/// Reads the pod's imagePullSecrets. Returns them, and the names of those that cannot be read.
pub(super) async fn pull_secrets<'a>(
    shared: &Shared,
    pod: &'a Pod,
) -> (Vec<PullSecret>, Vec<&'a str>) {
    let references = pod
        .spec
        .iter()
        .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    let mut found = Vec::new();
    let mut missing = Vec::new();
    let mut seen = HashSet::new();
    // API validation allows empty names in `imagePullSecrets`. They refer to nothing and are skipped.
    for name in references
        .map(|reference| &reference.name)
        .filter(|name| !name.is_empty())
    {
        // A Secret that is listed twice is used once, because each repetition would cost parsing the Secret and a login
        // at the registry.
        if !seen.insert(name) {
            continue;
        }
        let _reading = shared.reading.acquire().await;
        match shared
            .context
            .objects
            .secret(&shared.pod_ref.namespace, name)
            .await
        {
            Ok(secret) => {
                found.push(PullSecret {
                    name: name.clone(),
                    uid: Some(secret.metadata.uid.clone().unwrap_or_default()),
                    content: Bytes::from_owner(DockerConfig(secret)),
                });
            }
            Err(error) => {
                tracing::warn!(pod = %shared.pod_ref, secret = name, %error, "cannot read an image pull secret");
                missing.push(name.as_str());
                if matches!(error, SourceError::Read { .. }) {
                    found.push(PullSecret {
                        name: name.clone(),
                        uid: None,
                        content: Bytes::new(),
                    });
                }
            }
        }
    }
    (found, missing)
}

/// Names the `missing` pull secrets in an event, if they may be the cause of the `error`.
pub(super) async fn report_missing_secrets(shared: &Shared, missing: &[&str], error: &ImageError) {
    if !missing.is_empty() && error.backs_off() {
        let event = Event::Warning {
            reason: "FailedToRetrieveImagePullSecret",
            message: format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            ),
        };
        let _ = shared.sender.send(event).await;
    }
}

fn run_signal(shared: Arc<Shared>, container: String, id: String, signal: i32) {
    tasks::spawn("pod-signal", TaskKind::Background, async move {
        if let Some(target) = start::container_with_id(&shared, &container, &id)
            && let Err(error) = shared.context.runtime.signal(&target, signal).await
        {
            let reason = "FailedKillPod";
            let message = format!("error killing container {container}: {error}");
            let _ = shared.sender.send(Event::Warning { reason, message }).await;
        }
    });
}

/// Removes the directory and the logs of a container's run that has exited, in a background task.
fn remove(shared: Arc<Shared>, container: String, id: String) {
    tasks::spawn("container-removal", TaskKind::Background, async move {
        let Some(target) = start::container_with_id(&shared, &container, &id) else {
            return;
        };
        let log = target.dir.spec().map(|spec| spec.log_path);
        if let Err(error) = shared.context.runtime.remove(&target).await {
            tracing::warn!(pod = %shared.pod_ref, container, %error, "container not removed");
            return;
        }
        if let Ok(log) = log {
            shared.unlink_logs(&log);
            let rotated = crate::supervisor::cri_log::rotated_logs(&log).unwrap_or_default();
            for file in rotated.into_iter().chain([log]) {
                let _ = std::fs::remove_file(file);
            }
        }
    });
}

fn perform_check(shared: Arc<Shared>, machine: &PodMachine, action: Action) {
    let pod_ip = if shared.sandbox(&machine.pod).host_network {
        machine.host_ips.first().copied()
    } else {
        machine.ips.first().copied()
    };
    let named = match &action {
        Action::PostStart {
            container, attempt, ..
        }
        | Action::PreStop {
            container, attempt, ..
        }
        | Action::Probe {
            container, attempt, ..
        } => (container.clone(), *attempt),
        _ => return,
    };
    let (name, attempt) = named;
    let Some(spec) = spec_of(machine, &name) else {
        return;
    };
    let worker = shared.clone();
    let container = shared.container(&name, attempt);
    let check = Box::pin(async move {
        let runtime = worker.context.runtime.clone();
        let target = probes::Target {
            runtime: &*runtime,
            container: &container,
            spec: &spec,
            pod_ip,
        };
        match action {
            Action::PostStart { hook, .. } => Event::PostStartDone {
                failed: !run_hook(&worker, &target, &hook, None).await,
                container: name,
                attempt,
            },
            Action::PreStop { hook, timeout, .. } => Event::PreStopDone {
                failed: !run_hook(&worker, &target, &hook, Some(timeout)).await,
                container: name,
                attempt,
            },
            Action::Probe { kind, probe, .. } => {
                let (outcome, output) = run_probe(&worker, &target, kind, &probe).await;
                Event::Probed {
                    container: name,
                    attempt,
                    kind,
                    outcome,
                    output,
                }
            }
            _ => Event::Tick,
        }
    });
    let sender = shared.sender.clone();
    run(&shared, async move {
        tokio::select! {
            biased;
            // A running probe or hook is cancelled when the pod's worker ends. Its own timeout is not enough, because
            // the pod's spec can make that arbitrarily long.
            () = sender.closed() => Event::Tick,
            event = check => event,
        }
    });
}

/// Runs and counts a probe, and returns its outcome with the text for an event.
async fn run_probe(
    shared: &Shared,
    target: &probes::Target<'_>,
    kind: ProbeKind,
    probe: &Probe,
) -> (ProbeOutcome, String) {
    let result = probes::probe(target, probe).await;
    if !matches!(result, Err(ProbeError::NotRun(_))) {
        let counts = &shared.context.probes;
        counts.record(&shared.pod_ref, &target.spec.name, kind, result.is_ok());
    }
    match result {
        Ok(warning) => (ProbeOutcome::Success, warning.unwrap_or_default()),
        Err(ProbeError::Failed(cause) | ProbeError::TimedOut(cause)) => {
            (ProbeOutcome::Failure, cause)
        }
        Err(ProbeError::NotRun(cause)) => (ProbeOutcome::Unknown, cause),
    }
}

/// Runs a hook; returns false if it failed. The cause is only logged locally, because hook output may contain secrets.
async fn run_hook(
    shared: &Shared,
    target: &probes::Target<'_>,
    hook: &LifecycleHandler,
    timeout: Option<Duration>,
) -> bool {
    match probes::hook(target, hook, timeout).await {
        Ok(None) => true,
        Ok(Some(message)) => {
            let reason = "LifecycleHTTPFallback";
            let _ = shared.sender.send(Event::Warning { reason, message }).await;
            true
        }
        Err(error) => {
            let container = &target.spec.name;
            // The error is converted to a string, so that the logger escapes its line breaks. The error may contain the
            // hook's output, and the debug bundle can leave that output out only if the log entry is a single line.
            let error = error.to_string();
            tracing::warn!(pod = %shared.pod_ref, container, error, "a lifecycle hook failed");
            false
        }
    }
}
