//! Starts, watches and removes the pause container of a pod that runs in gVisor (docs/decisions/0075). The pause
//! container's process is the sandbox, and the pod's own containers run inside it.
//!
//! Invariant: a pod has a gVisor sandbox exactly if the directory of its pause container exists. That includes a sandbox
//! that has died and is not removed yet.

use std::sync::Arc;

use corten_base::tasks::{self, TaskKind};
use k8s_openapi::api::core::v1::Pod;
use oci_spec::runtime::Spec;
use tokio_util::sync::CancellationToken;

use super::start::{cgroup_path, kill_when_overdue};
use super::{Shared, cpus};
use crate::container::runtime::{Container, StartOutcome, StartRequest, gvisor, pause_container};
use crate::container::sandbox::hostname;
use crate::container::spec::gvisor::{PauseInputs, check, pause_config};
use crate::container::spec::{self, resources};
use crate::cpus::Workload;
use crate::pod::Event;
use crate::supervisor::record::{ExitRecord, SandboxSpec};
use crate::supervisor::user_namespace;
use crate::traits::SetupError;

/// The pod's pause container, whether it runs or has exited. `None` if the pod has no gVisor sandbox.
pub(super) fn pause_of(shared: &Shared) -> Option<Container> {
    let pause = pause_container(&shared.pod_dir(), &shared.pod_ref.uid);
    pause.dir.0.exists().then_some(pause)
}

/// Changes a container's OCI configuration so that it joins the pod's sandbox, and returns what the container's supervisor
/// must know of that sandbox. Does nothing for a pod without one.
pub(super) fn join(shared: &Shared, pod: &Pod, config: &mut Spec) -> Option<SandboxSpec> {
    let pause = pause_of(shared)?;
    spec::gvisor::join(config, &pause.id, &shared.sandbox(pod).pod_files().shm);
    Some(SandboxSpec {
        cgroup_path: cgroup_path(shared, &pause),
        pause_dir: pause.dir.0,
    })
}

/// Checks that the pod can run in gVisor on this node.
pub(super) fn check_pod(pod: &Pod) -> Result<(), SetupError> {
    if user_namespace::is_entered() {
        let cause = "a rootless node cannot run pods in gVisor";
        return Err(SetupError::Invalid(cause.to_owned()));
    }
    check(pod).map_err(SetupError::Invalid)
}

/// Starts the pod's sandbox with the runtime of `handler`. The pod's network must be set up.
pub(super) async fn start(shared: &Shared, pod: &Pod, handler: &str) -> Result<(), SetupError> {
    let context = &shared.context;
    let pause = pause_container(&shared.pod_dir(), &shared.pod_ref.uid);
    let sandbox = shared.sandbox(pod);
    let cgroup_path = cgroup_path(shared, &pause);
    let mut config = pause_config(&PauseInputs {
        id: &pause.id,
        hostname: &hostname(pod, &context.dns.domain, &context.node_name),
        netns: &sandbox.netns().unwrap_or_default(),
        shm: &sandbox.pod_files().shm,
        cgroup_path: &cgroup_path,
        limits: resources::of_pod(pod, None),
    });
    cpus::configure(shared, &Workload::pod(pod), &mut config);
    let layer = pause.dir.path("image");
    gvisor::write_pause_layer(&layer).map_err(SetupError::host("writing the pause program"))?;
    let request = StartRequest {
        container: pause.clone(),
        handler: handler.to_owned(),
        config,
        layers: vec![layer],
        tty: false,
        stdin: false,
        stdin_once: false,
        log_path: pause.dir.path("output.log"),
        cgroup_path,
        deadline_file: None,
        sandbox: None,
    };
    let outcome = tokio::select! {
        biased;
        outcome = context.runtime.start(request) => outcome,
        never = kill_when_overdue(shared, &pause) => match never {},
    };
    let cause = match outcome {
        Ok(StartOutcome::Running(_)) => return Ok(()),
        Ok(StartOutcome::Ended(exit)) => explain(&exit),
        Err(error) => error.to_string(),
    };
    Err(std::io::Error::other(format!("starting gVisor: {cause}")).into())
}

/// Whether the pod has a gVisor sandbox that no longer runs.
pub(super) async fn is_dead(shared: &Shared) -> bool {
    let Some(pause) = pause_of(shared) else {
        return false;
    };
    let found = shared.context.runtime.recover(&pause).await;
    !matches!(found, Ok(Some(StartOutcome::Running(_))))
}

/// Watches the pod's running sandbox in the background, if it has one, and tells the worker if it dies.
pub(super) fn watch(shared: &Arc<Shared>) {
    let Some(pause) = pause_of(shared) else {
        return;
    };
    let removed = CancellationToken::new();
    *shared.gvisor_watch.lock() = Some(removed.clone().drop_guard());
    let shared = Arc::clone(shared);
    tasks::spawn("sandbox-follow", TaskKind::Background, async move {
        let cgroup = cgroup_path(&shared, &pause);
        let end = removed.run_until_cancelled(shared.context.runtime.wait(&pause));
        cpus::follow_until(&shared, cgroup, Workload::pod(&shared.first), end).await;
        if !removed.is_cancelled() {
            report_death(&shared).await;
        }
    });
}

/// Tells the worker if the pod's sandbox has died. It must hear of that before it hears of the exits of the containers
/// that were in the sandbox, or it would restart them there.
pub(super) async fn report_death(shared: &Shared) {
    if let Some(exit) = pause_of(shared).and_then(|pause| pause.dir.exit()) {
        let cause = explain(&exit);
        let _ = shared.sender.send(Event::SandboxDied { cause }).await;
    }
}

/// Kills the pod's sandbox, if it has one, and removes its pause container.
pub(super) async fn remove(shared: &Shared) -> Result<(), SetupError> {
    shared.gvisor_watch.lock().take();
    let Some(pause) = pause_of(shared) else {
        return Ok(());
    };
    let removed = shared.context.runtime.remove(&pause).await;
    removed.map_err(|error| std::io::Error::other(error).into())
}

/// Says why a pause container has ended.
fn explain(exit: &ExitRecord) -> String {
    match &exit.start_error {
        _ if exit.oom_killed => "it ran out of memory".to_owned(),
        Some(error) => error.clone(),
        None if exit.lost => "its supervisor was killed".to_owned(),
        None => format!("it ended with exit code {}", exit.exit_code),
    }
}
