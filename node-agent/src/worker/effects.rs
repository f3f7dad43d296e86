//! Performs the actions of a pod's state machine. Each action runs in its own task and reports back with one event.
//! Failures are reported as events too.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::rules::sysctls::{self, Setting};
use corten_base::tasks::{self, TaskKind};
use k8s_openapi::api::core::v1::{
    Container as ContainerSpec, LifecycleHandler, Pod, Probe, Secret,
};
use tokio::sync::mpsc;

use super::context::NodeContext;
use super::layout::SandboxRecord;
use super::{Shared, file_systems, pause, start, subpath};
use crate::container::sandbox::owned::Owner;
use crate::container::sandbox::{Sandbox, hostname, users, write_files};
use crate::container::spec::{resources, unused_volumes};
use crate::pod::machine::SetupState;
use crate::pod::{Action, Event, PodMachine};
use crate::probes::{self, ProbeError, ProbeKind, ProbeOutcome};
use crate::supervisor::record::boot_id;
use crate::traits::{
    ImageError, ImageRequest, NetworkError, NetworkRequest, PodIps, PullPolicy, PullProgress,
    PullSecret, SetupError, SourceError, VolumeRequest,
};

/// Performs one action of the pod's state machine. `Report` and `Finish` are ignored here, because the worker handles
/// them itself.
pub(super) fn perform(shared: &Arc<Shared>, machine: &PodMachine, action: Action) {
    let pod = machine.pod.clone();
    let shared = shared.clone();
    match action {
        Action::SetupVolumes => run(&shared, setup_volumes(shared.clone(), pod)),
        Action::TeardownVolumes => run(&shared, teardown_volumes(shared.clone())),
        Action::CreateSandbox => run(&shared, create_sandbox(shared.clone(), pod)),
        Action::RemoveSandbox => run(&shared, remove_sandbox(shared.clone(), pod)),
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
            let image = machine.containers.iter().find(|c| c.name() == container);
            let signal = start::stop_signal(image);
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
        pod,
        pod_ref: shared.pod_ref.clone(),
        pod_dir: shared.pod_dir(),
        pod_ips,
        host_ips: shared.context.host_ips.clone(),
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
    subpath::unmount_all(&dir).await;
    let result = shared.context.volumes.teardown(&shared.pod_ref, &dir).await;
    let mut error = result.err().map(|error| error.cause);
    if let Some(devices) = &shared.context.devices {
        error = error.or(devices.allocations.release(&shared.pod_ref.uid, &dir).err());
        error = error.or(devices.unprepare(&shared.pod_ref.uid).await.err());
    }
    Event::VolumesGone {
        error: error.map(|error| error.to_string()),
    }
}

async fn create_sandbox(shared: Arc<Shared>, pod: Arc<Pod>) -> Event {
    match try_create_sandbox(&shared, &pod).await {
        Ok(ips) => Event::SandboxReady { ips },
        Err(error) => Event::SandboxFailed {
            message: error.to_string(),
        },
    }
}

async fn try_create_sandbox(shared: &Arc<Shared>, pod: &Arc<Pod>) -> Result<PodIps, SetupError> {
    if !shared.pod_dir().join("pod.json").exists() {
        super::layout::write_record(shared, pod);
    }
    let context = &shared.context;
    let sandbox = shared.sandbox(pod);
    let cgroup = shared.cgroup();
    let limits = resources::of_pod(pod, context.pod_pids_limit);
    let made = cgroup_of_pod(shared, &cgroup, &limits);
    made.map_err(SetupError::host(format!(
        "making the pod's cgroup {cgroup}"
    )))?;
    let name = hostname(pod, &context.dns.domain, &context.node_name);
    // The pod's sysctls are checked again, because an adopted pod may have been admitted under a different
    // configuration.
    let sysctls = sysctls::settings(pod, &context.sysctls).map_err(SetupError::Invalid)?;
    let (late, sysctls) = sysctls.into_iter().partition(Setting::is_of_interface);
    let owner = owner(context, &sandbox, &shared.pod_ref.uid)?;
    context
        .runtime
        .create_sandbox(sandbox.clone(), name, sysctls, owner)
        .await
        .map_err(SetupError::host("making namespaces"))?;
    let ips = match sandbox.netns() {
        Some(netns) => attach(shared, pod, netns, late).await?,
        None => Vec::new(),
    };
    write_files(&sandbox.etc, pod, &ips, &context.dns, &context.node_name)
        .map_err(SetupError::host("writing the pod's files"))?;
    if pod.spec.as_ref().and_then(|s| s.share_process_namespace) == Some(true) {
        pause::ensure(shared, &sandbox, &cgroup).await?;
    }
    shared.write_sandbox_record(&SandboxRecord {
        boot_id: boot_id(),
        ips: ips.clone(),
    })?;
    Ok(ips)
}

/// Connects the pod's network namespace to the pod network, and then sets the `sysctls` of its interfaces. Returns the
/// pod's addresses.
async fn attach(
    shared: &Shared,
    pod: &Arc<Pod>,
    netns: PathBuf,
    sysctls: Vec<Setting>,
) -> Result<PodIps, SetupError> {
    let context = &shared.context;
    let ips = context
        .network
        .setup(&network_request(shared, pod, netns.clone()))
        .await;
    if let Err(NetworkError::Cni { .. }) = ips {
        // The sandbox is removed after a CNI failure, because an interface that the plugin has left behind would fail
        // every later attempt.
        pause::end(shared);
        let _ = context.runtime.remove_sandbox(shared.sandbox(pod)).await;
    }
    let ips = ips?;
    for Setting { path, value } in sysctls {
        let netns = netns.clone();
        let file = Path::new("/proc/sys").join(&path);
        let write = move || corten_net::namespace::within(&netns, || std::fs::write(file, value))?;
        tasks::blocking(write)
            .await?
            .map_err(SetupError::host(format!("setting sysctl {path}")))?;
    }
    Ok(ips)
}

/// The user namespace settings for a pod with `hostUsers: false`. Fails if the pod cannot have one.
fn owner(context: &NodeContext, sandbox: &Sandbox, uid: &str) -> Result<Option<Owner>, SetupError> {
    if sandbox.host_users {
        return Ok(None);
    }
    if !context.host.user_namespaces || !context.host.recursive_read_only {
        let cause = if crate::supervisor::user_namespace::is_entered() {
            "a rootless node cannot give a pod a user namespace of its own"
        } else {
            "the kernel does not support user namespaces or ID-mapped mounts"
        };
        return Err(SetupError::Invalid(format!(
            "can't set `spec.hostUsers: false`: {cause}"
        )));
    }
    if sandbox.host_network || sandbox.host_ipc {
        // A pod with `hostUsers: false` must not use the host's network or IPC namespace, because the pod's root user
        // must not control those. API validation rejects such a pod too.
        return Err(SetupError::Invalid(
            "a pod with `hostUsers: false` cannot have namespaces of the host".to_owned(),
        ));
    }
    let first_id = users::first_id(&context.paths.data_dir, uid)
        .map_err(SetupError::host("finding user ids for the pod"))?;
    Ok(Some(Owner {
        binary: context.binary.clone(),
        first_id,
    }))
}

fn cgroup_of_pod(
    shared: &Shared,
    cgroup: &str,
    limits: &crate::cgroup::GroupLimits,
) -> std::io::Result<()> {
    shared.context.metrics.operations.cgroup("create", || {
        shared.context.cgroups.create(cgroup)?;
        shared.context.cgroups.limit(cgroup, limits)?;
        let may_swap = !shared.context.cgroups.forbid_swap(cgroup)?;
        if may_swap && shared.context.host.memory_limits && crate::host::has_swap() {
            tracing::warn!(pod = %shared.pod_ref, "memory limits do not hold: the host has swap, but no swap accounting");
        }
        Ok(())
    })
}

pub(super) fn network_request(shared: &Shared, pod: &Arc<Pod>, netns: PathBuf) -> NetworkRequest {
    NetworkRequest {
        sandbox_id: shared.pod_ref.uid.clone(),
        netns,
        pod: pod.clone(),
        pod_ref: shared.pod_ref.clone(),
        cgroup: shared.cgroup(),
        dns: shared.context.dns.of_pod(pod),
    }
}

async fn remove_sandbox(shared: Arc<Shared>, pod: Arc<Pod>) -> Event {
    let sandbox = shared.sandbox(&pod);
    if !sandbox.host_network
        && let Err(error) = shared.context.network.teardown(&shared.pod_ref.uid).await
    {
        return Event::SandboxGone {
            error: Some(error.to_string()),
        };
    }
    pause::end(&shared);
    shared.forget_sandbox();
    let removed = shared.context.runtime.remove_sandbox(sandbox).await;
    let error = removed.err().map(|error| error.to_string());
    Event::SandboxGone { error }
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
            tracing::warn!(pod = %shared.pod_ref, container, signal, %error, "signal not sent");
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
