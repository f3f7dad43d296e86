//! The layout of a pod's directory on disk, the records that the agent keeps there, and the view of the pod that the
//! HTTPS server gets.
//!
//! ```text
//! <data>/pods/<uid>/pod.json                       the newest object seen
//! <data>/pods/<uid>/allocation.json                allocated resources, once a resize was requested
//! <data>/pods/<uid>/restart-all.json               the runs that RestartAllContainers has superseded
//! <data>/pods/<uid>/sandbox.json                   boot, addresses, runtime handler
//! <data>/pods/<uid>/cpus.json                      exclusive CPUs: see `cpus`
//! <data>/pods/<uid>/gvisor/                        the pause container of a pod in gVisor
//! <data>/pods/<uid>/service-links.json             the variables for Services, as last seen
//! <data>/pods/<uid>/waits.json                     back-offs: see `waits`
//! <data>/pods/<uid>/termination.json               why it must not run again: see `termination`
//! <data>/pods/<uid>/volumes-ready                  the boot in which all volumes were set up
//! <data>/pods/<uid>/containers/<name>/<attempt>/   one run: see supervisor::record
//! <data>/pods/<uid>/{etc,volumes,image-volumes}/
//! <data>/pods/<uid>/kubelet                        a link to the directory with its mounts: see `paths`
//! ```

use std::collections::HashSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_api::rules::quantity::ResourceList;
use k8s_openapi::api::core::v1::{LinuxContainerUser, Pod, PodStatus, ResourceRequirements};
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::container::log_links;
use crate::container::runtime::{Container, container_of, pause_container, remove_writable_layer};
use crate::container::sandbox::Sandbox;
use crate::pod::PodMachine;
use crate::pod::container::{ContainerMachine, State};
use crate::pod::machine::{FirstAttempts, SetupState};
use crate::pod::resize::Allocation;
use crate::pod::status::states;
use crate::supervisor::record::{ContainerDir, read_json, write_json, write_json_durably};
use crate::traits::{ContainerView, ImageRecord, PodRef, PodView};

/// The record on disk of a pod's sandbox, as it was last set up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SandboxRecord {
    pub(super) boot_id: String,
    pub(super) ips: Vec<IpAddr>,
    /// The handler of the pod's RuntimeClass. `None` if an older agent created the sandbox.
    #[serde(default)]
    pub(super) handler: Option<String>,
}

/// The agent's checkpoint of one run of a container, stored next to the supervisor's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RunRecord {
    pub(super) image: ImageRecord,
    /// The container's image reference in the pod's spec when the run began. `None` if an earlier release of the agent
    /// started the run.
    #[serde(default)]
    pub(super) asked: Option<String>,
    /// The running container's actual resources. `None` in the record of an older agent, which means that they equal
    /// the allocated resources.
    #[serde(default)]
    pub(super) resources: Option<ResourceRequirements>,
    /// The pod-level limits when the container started. They are stored separately from `resources` for the sake of a
    /// rollback. An agent of release 0.1 that found them in `resources` would see a difference from the container's
    /// spec, and treat that as a resize.
    #[serde(default)]
    pub(super) pod_limits: Option<ResourceList>,
    /// The user that the container runs as. `None` if an older agent started the run.
    #[serde(default)]
    pub(super) user: Option<LinuxContainerUser>,
    /// The handler of the pod's RuntimeClass. `None` if an older agent started the run.
    #[serde(default)]
    pub(super) handler: Option<String>,
}

/// One run of a container, from before its start until it is removed.
pub struct Run {
    pub container: Container,
    pub name: String,
    pub attempt: u32,
    pub image: ImageRecord,
    /// The image as the pod names it; empty if an older agent started the run.
    pub asked: String,
    pub created_at: jiff::Timestamp,
}

impl Shared {
    pub(super) fn pod_dir(&self) -> PathBuf {
        self.context.paths.pod_dir(&self.pod_ref.uid)
    }

    pub(super) fn cgroup(&self) -> String {
        self.context.paths.pod_cgroup(&self.first)
    }

    pub(super) fn container(&self, name: &str, attempt: u32) -> Container {
        container_of(&self.pod_dir(), &self.pod_ref.uid, name, attempt)
    }

    /// Creates the symbolic link through which log collectors find the log of a container's run. The container still
    /// runs if that fails.
    pub(super) fn link_log(&self, name: &str, attempt: u32) {
        let context = &self.context;
        let pod = &self.pod_ref;
        let id = self.container(name, attempt).id;
        let log = context.paths.log_path(pod, name, attempt);
        if log.exists()
            && let Err(error) = log_links::add(&context.paths.pod_log_dir, pod, name, &id, &log)
        {
            tracing::warn!(%pod, container = name, %error, "cannot link to the container's log");
        }
    }

    /// Removes the symbolic links for log collectors that point to the log file `logs`, or to any log in the directory
    /// `logs`.
    pub(super) fn unlink_logs(&self, logs: &Path) {
        if let Err(error) = log_links::remove(&self.context.paths.pod_log_dir, logs) {
            tracing::warn!(pod = %self.pod_ref, %error, "cannot remove the link to a log");
        }
    }

    pub(super) fn sandbox(&self, pod: &Pod) -> Sandbox {
        Sandbox::new(
            &self.context.paths.run_dir,
            &self.pod_dir(),
            &self.pod_ref.uid,
            pod,
        )
    }

    pub(super) fn sandbox_record(&self) -> Option<SandboxRecord> {
        read_json(&self.pod_dir().join("sandbox.json")).ok()
    }

    pub(super) fn write_sandbox_record(&self, record: &SandboxRecord) -> io::Result<()> {
        write_json(&self.pod_dir().join("sandbox.json"), record)
    }

    pub(super) fn forget_sandbox(&self) {
        let _ = std::fs::remove_file(self.pod_dir().join("sandbox.json"));
    }
}

/// The handler of the pod's RuntimeClass, as recorded for its sandbox or for any run of its containers.
pub(super) fn recorded_handler(shared: &Shared) -> Option<String> {
    let of_run = |(name, attempt): (String, u32)| {
        let record = shared.container(&name, attempt).dir.path("run.json");
        read_json::<RunRecord>(&record).ok()?.handler
    };
    let of_sandbox = shared.sandbox_record().and_then(|record| record.handler);
    of_sandbox.or_else(|| {
        let runs = attempts(&shared.pod_dir().join("containers"));
        runs.into_iter().find_map(of_run)
    })
}

/// Writes the newest Pod object to the pod's directory, so that the pod can be torn down without the API server.
pub(super) fn write_record(shared: &Shared, pod: &Pod) {
    let dir = shared.pod_dir();
    let path = dir.join("pod.json");
    // The first write of `pod.json` is synced to disk. If a power loss left no record of the pod, its IP address would
    // never be released.
    let written = if path.exists() {
        write_json(&path, pod)
    } else {
        shared
            .context
            .paths
            .create_pod_dirs(&shared.pod_ref.uid)
            .and_then(|()| write_json_durably(&path, pod))
    };
    if let Err(error) = written {
        tracing::error!(pod = %shared.pod_ref, %error, "the pod's record could not be written");
    }
}

/// Writes the resources that are allocated to a pod to a checkpoint file, and syncs the file to disk. The stored Pod
/// object cannot replace this checkpoint, because its spec may request a resize that has not been granted.
pub fn write_allocation(pod_dir: &Path, allocation: &Allocation) -> io::Result<()> {
    std::fs::create_dir_all(pod_dir)?;
    write_json_durably(&pod_dir.join("allocation.json"), allocation)
}

/// Reads the checkpointed allocation; `None` means that it equals the pod's spec.
pub fn read_allocation(pod_dir: &Path) -> Option<Allocation> {
    read_json(&pod_dir.join("allocation.json")).ok()
}

/// Checkpoints a `RestartAllContainers` action. Without the checkpoint, a restarted agent would take the containers'
/// old exits for final.
pub(super) fn write_first_attempts(shared: &Shared, attempts: &FirstAttempts) {
    if let Err(error) = write_json_durably(&shared.pod_dir().join("restart-all.json"), attempts) {
        tracing::error!(pod = %shared.pod_ref, %error, "cannot checkpoint the restart of all containers");
    }
}

pub(super) fn read_first_attempts(pod_dir: &Path) -> FirstAttempts {
    read_json(&pod_dir.join("restart-all.json")).unwrap_or_default()
}

/// The pod directories that exist in the agent's data directory, including those that earlier agents have left.
pub fn stored_pods(data_dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data_dir.join("pods"))
        .into_iter()
        .flatten();
    let mut found: Vec<PathBuf> = entries
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort();
    found
}

/// The IDs (config digests) of the images that this host's containers and image volumes use, whether they are running
/// or not. Fails rather than leaving any image out.
pub fn images_in_use(data_dir: &Path) -> io::Result<HashSet<String>> {
    let mut found = HashSet::new();
    for pod in stored_pods(data_dir) {
        found.extend(super::image_volumes::in_use(&pod)?);
        let containers = pod.join("containers");
        for (name, attempt) in attempts(&containers) {
            let record = containers
                .join(name)
                .join(attempt.to_string())
                .join("run.json");
            match read_json::<RunRecord>(&record) {
                Ok(run) => found.extend([run.image.id]),
                // A container run without a `run.json` is skipped. The record has not been written yet, which means
                // that the run's image was requested only a moment ago.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found)
}

/// Removes the writable layers of all exited container runs on this host, which no container uses again. Blocks on file
/// I/O.
pub fn remove_ended_layers(data_dir: &Path) {
    for pod in stored_pods(data_dir) {
        let containers = pod.join("containers");
        for (name, attempt) in attempts(&containers) {
            let dir = ContainerDir(containers.join(name).join(attempt.to_string()));
            if dir.exit().is_some() {
                remove_writable_layer(&dir);
            }
        }
    }
}

/// The runs of a pod's containers whose container ID begins with `id`. Blocks on file I/O.
pub fn runs(pod_dir: &Path, uid: &str, id: &str) -> Vec<Run> {
    let read = |(name, attempt): (String, u32)| {
        let container =
            Some(container_of(pod_dir, uid, &name, attempt)).filter(|it| it.id.starts_with(id))?;
        let RunRecord { image, asked, .. } = read_json(&container.dir.path("run.json")).ok()?;
        // The creation time is taken from the run's directory, because a resize rewrites the files in it. Not every
        // file system knows when a directory was created, so its modification time is the fallback.
        let dir = container.dir.0.metadata().ok()?;
        let created_at = dir
            .created()
            .or_else(|_| dir.modified())
            .ok()?
            .try_into()
            .ok()?;
        Some(Run {
            container,
            name,
            attempt,
            image,
            asked: asked.unwrap_or_default(),
            created_at,
        })
    };
    attempts(&pod_dir.join("containers"))
        .into_iter()
        .filter_map(read)
        .collect()
}

/// Removes the container records, the cgroup, the logs and the directory of a pod whose containers have stopped and
/// whose sandbox and volumes are gone.
pub(super) async fn erase(shared: &Shared) {
    let containers = shared.pod_dir().join("containers");
    for (name, attempt) in attempts(&containers) {
        if let Err(error) = shared
            .context
            .runtime
            .remove(&shared.container(&name, attempt))
            .await
        {
            tracing::warn!(pod = %shared.pod_ref, container = name, %error, "container not removed");
        }
    }
    super::subpath::unmount_all(&shared.pod_dir()).await;
    let context = Arc::clone(&shared.context);
    let cgroup = shared.cgroup();
    // This runs on the blocking pool, because removing a cgroup waits for its processes.
    let destroyed = corten_base::tasks::blocking(move || {
        let destroy = || context.cgroups.remove(&cgroup);
        context.metrics.operations.cgroup("destroy", destroy)
    });
    if let Err(error) = destroyed.await.unwrap_or_else(|panic| Err(panic.into())) {
        tracing::warn!(pod = %shared.pod_ref, %error, "the pod's cgroup was not removed");
    }
    let dir = shared.pod_dir();
    let mounted = crate::host::mounts::below(&dir);
    if !mounted.is_empty() {
        // Deleting the pod's directory now would delete the content of whatever is mounted in it. In the worst case
        // those are directories of the host.
        tracing::error!(pod = %shared.pod_ref, ?mounted, "not deleting the pod directory: it still contains mounts");
        return;
    }
    if let Some(kubelet) = crate::paths::kubelet_pod_dir(&dir) {
        // The pod's kubelet directory is removed only if it is empty. A CSI driver may have left something there that
        // the agent must not delete.
        let _ = std::fs::remove_dir(kubelet);
    }
    let logs = shared.context.paths.pod_logs(&shared.pod_ref);
    shared.unlink_logs(&logs);
    remove_tree(shared, logs).await;
    // `pod.json` is removed first. If a crash left only that file, the next agent would take it for a new pod.
    let _ = std::fs::remove_file(dir.join("pod.json"));
    remove_tree(shared, dir).await;
}

/// Removes a directory tree of the pod and logs any failure. Runs on a thread of its own, because the pod decides how
/// many files there are.
async fn remove_tree(shared: &Shared, dir: PathBuf) {
    let root = dir.clone();
    let remove = move || crate::tree::remove(&root);
    let removed = crate::fs_calls::run("remove the pod's files", &dir, remove).await;
    if let Err(error) = removed.flatten()
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(pod = %shared.pod_ref, dir = %dir.display(), %error, "not removed");
    }
}

/// Whether a container of the pod runs without a fencing deadline.
pub(crate) fn runs_unguarded(pod_dir: &Path, uid: &str) -> bool {
    attempts(&pod_dir.join("containers"))
        .iter()
        .any(|(name, attempt)| {
            let dir = container_of(pod_dir, uid, name, *attempt).dir;
            dir.exit().is_none() && dir.spec().is_ok_and(|spec| spec.deadline_file.is_none())
        })
}

/// The container name and attempt number of each run that has a directory under a pod's `containers/`, sorted.
pub(super) fn attempts(containers: &Path) -> Vec<(String, u32)> {
    let list = |path: &Path| -> Vec<String> {
        let entries = std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .filter_map(Result::ok);
        entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect()
    };
    let mut found: Vec<(String, u32)> = list(containers)
        .into_iter()
        .flat_map(|name| {
            let numbers = list(&containers.join(&name));
            numbers
                .into_iter()
                .filter_map(move |n| Some((name.clone(), n.parse().ok()?)))
        })
        .collect();
    found.sort();
    found
}

/// Builds the view of a pod that the agent's HTTPS server and admission read. `status` replaces the pod's status if it
/// is given.
pub(super) fn view(shared: &Shared, machine: &PodMachine, status: Option<&PodStatus>) -> PodView {
    let mut pod = (*machine.pod).clone();
    if let Some(status) = status {
        // `extendedResourceClaimStatus` is kept from the API's status, because admission must still see which resources
        // do not count against the node.
        let claim = pod
            .status
            .take()
            .and_then(|it| it.extended_resource_claim_status);
        pod.status = Some(PodStatus {
            extended_resource_claim_status: claim,
            ..status.clone()
        });
    }
    let sandbox = shared.sandbox(&machine.pod);
    let containers = machine
        .containers
        .iter()
        .map(|container| container_view(shared, machine, container));
    PodView {
        pod_ref: PodRef::of(&machine.pod),
        host_network: sandbox.host_network,
        netns: sandbox
            .netns()
            .filter(|_| machine.sandbox == SetupState::Ready),
        gvisor: (shared.gvisor_watch.lock().is_some()).then(|| {
            pause_container(&shared.pod_dir(), &shared.pod_ref.uid)
                .dir
                .0
        }),
        pod_ips: if sandbox.host_network {
            machine.host_ips.clone()
        } else {
            machine.ips.clone()
        },
        containers: containers.collect(),
        pod: Arc::new(pod),
    }
}

fn container_view(
    shared: &Shared,
    machine: &PodMachine,
    container: &ContainerMachine,
) -> ContainerView {
    let attempt = container.restart_count;
    let (id, latest_run) = match &container.state {
        State::Running(run) => (run.id.clone(), Some(attempt)),
        State::Ended(ended) => (ended.id.clone(), Some(attempt)),
        State::Waiting { .. } | State::Pulling | State::Creating => {
            (String::new(), attempt.checked_sub(1))
        }
    };
    let (state, _) = states(machine, container, shared.context.now());
    // While a container waits to restart, its latest run is also the previous run that `logs --previous` shows.
    let is_between_runs = id.is_empty() || (state.waiting.is_some() && container.run().is_none());
    let previous_run =
        latest_run.and_then(|latest| latest.checked_sub(u32::from(!is_between_runs)));
    let log = |attempt| {
        shared
            .context
            .paths
            .log_path(&shared.pod_ref, container.name(), attempt)
    };
    let waiting_reason = state.waiting.and_then(|waiting| waiting.reason);
    ContainerView {
        name: container.name().to_owned(),
        id,
        running: container.run().is_some(),
        tty: container.spec.tty == Some(true),
        stdin: container.spec.stdin == Some(true),
        log_path: latest_run.map(log),
        previous_log_path: previous_run.map(log).filter(|path| path.exists()),
        restart_count: i32::try_from(attempt).unwrap_or(i32::MAX),
        reason: waiting_reason.or(state.terminated.and_then(|ended| ended.reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ended_runs_lose_their_writable_layers_and_they_keep_their_records() {
        let data = tempfile::tempdir().unwrap();
        let runs = data.path().join("pods/u/containers/c");
        let [ended, running] = ["0", "1"].map(|it| ContainerDir(runs.join(it)));
        let names = ["upper/tmp", "volumes/0", "termination-log"];
        for name in names {
            std::fs::create_dir_all(ended.path(name)).unwrap();
            std::fs::create_dir_all(running.path(name)).unwrap();
        }
        let exit =
            r#"{"exit_code": 0, "oom_killed": false, "finished_at": "2030-01-01T00:00:00Z"}"#;
        ended
            .write_exit(&serde_json::from_str(exit).unwrap())
            .unwrap();
        remove_ended_layers(data.path());
        assert_eq!(
            names.map(|it| ended.path(it).exists()),
            [false, false, true]
        );
        assert_eq!(names.map(|it| running.path(it).exists()), [true; 3]);
        assert!(ended.exit().is_some());
    }
}
