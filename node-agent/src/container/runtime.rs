//! The node agent's container runtime: starts, watches, signals, execs in, attaches to and removes containers. It calls
//! an OCI runtime's command line through one supervisor per container. The only thing that it knows of a pod is its
//! sandbox.

pub mod binary;
mod exec;
mod gate;
pub mod gvisor;
pub mod pty;
mod session;
pub mod spawn;
mod staging;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use corten_api::rules::sysctls::Setting;
use jiff::Timestamp;
use oci_spec::runtime::{LinuxNamespaceType, Process, Spec};
use sha2::{Digest, Sha256};

use super::UNKNOWN_EXIT_CODE;
use super::sandbox::Sandbox;
use super::sandbox::owned::Owner;
use super::spec::devices::images_are_nodev;
use crate::cgroup::Cgroups;
use crate::fs_calls;
use crate::supervisor::record::{
    ContainerDir, ExitRecord, SandboxSpec, StartedRecord, SuperviseSpec, boot_id, read_json,
};
use crate::traits::{StreamRequest, StreamSession};

/// A container known to a runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    pub dir: ContainerDir,
}

/// Everything that the container runtime needs to start one container.
#[derive(Clone, Debug)]
pub struct StartRequest {
    pub container: Container,
    /// RuntimeClass handler; empty for the default.
    pub handler: String,
    pub config: Spec,
    pub layers: Vec<PathBuf>,
    pub tty: bool,
    pub stdin: bool,
    pub stdin_once: bool,
    pub log_path: PathBuf,
    pub cgroup_path: String,
    /// The file with the deadline at which the supervisor kills the container. Set only for the containers of fenced
    /// pods.
    pub deadline_file: Option<PathBuf>,
    /// The gVisor sandbox that the container joins, if its pod has one.
    pub sandbox: Option<SandboxSpec>,
}

/// The result of starting a container: it runs, or it has already ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartOutcome {
    Running(StartedRecord),
    Ended(ExitRecord),
}

/// A failure of the container runtime itself, as opposed to a container that fails.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("no runtime for handler {0:?} is configured")]
    UnknownHandler(String),
    #[error("{what}: {source}")]
    Io {
        what: &'static str,
        source: io::Error,
    },
    #[error("container {0} is not running")]
    NotRunning(String),
    #[error("{0}")]
    Failed(String),
}

impl RuntimeError {
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }
}

/// The result of a command in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecOutput {
    pub code: i32,
    /// The command's stdout and stderr together, at most 10 KiB.
    pub output: String,
}

/// The interface through which the node agent runs sandboxes and containers.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + 'static {
    /// Makes the namespaces that a pod's containers share; see [`Sandbox::create`]. Idempotent.
    async fn create_sandbox(
        &self,
        sandbox: Sandbox,
        hostname: String,
        sysctls: Vec<Setting>,
        owner: Option<Owner>,
    ) -> io::Result<()>;
    /// Whether a sandbox that an earlier run of the agent created is still intact.
    fn has_sandbox(&self, sandbox: &Sandbox) -> bool;
    /// Removes a pod's sandbox. A sandbox that is already gone is no error.
    async fn remove_sandbox(&self, sandbox: Sandbox) -> io::Result<()>;
    /// Creates and starts a container. Returns once its first process runs, or it is known that the process never will.
    async fn start(&self, request: StartRequest) -> Result<StartOutcome, RuntimeError>;
    /// Finds the state of a container that an earlier run of the agent started. `None` if nothing was ever started in
    /// the container's directory.
    async fn recover(&self, container: &Container) -> Result<Option<StartOutcome>, RuntimeError>;
    /// Waits for the container to exit. Cancel-safe.
    async fn wait(&self, container: &Container) -> Result<ExitRecord, RuntimeError>;
    /// Sends a signal to the container's first process. A container that is gone is no error.
    async fn signal(&self, container: &Container, signal: i32) -> Result<(), RuntimeError>;
    /// Runs a command in the container and waits for it. Returns `Ok(None)` if the command took longer than `timeout`
    /// and was killed.
    async fn exec_sync(
        &self,
        container: &Container,
        command: &[String],
        timeout: Option<Duration>,
    ) -> Result<Option<ExecOutput>, RuntimeError>;
    /// Runs a command in the container with its stdin, stdout and stderr as streams, as for `kubectl exec`.
    async fn exec_stream(
        &self,
        container: &Container,
        command: &[String],
        request: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError>;
    /// Attaches to the stdin, stdout and stderr of the container's first process.
    async fn attach(
        &self,
        container: &Container,
        request: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError>;
    /// Frees all resources of a container that has ended, including its directory.
    async fn remove(&self, container: &Container) -> Result<(), RuntimeError>;
    /// Whether the runtime of a RuntimeClass handler is gVisor, which runs all containers of a pod in one sandbox.
    fn is_gvisor(&self, handler: &str) -> bool;
}

/// The settings for running containers through an OCI runtime's command line.
#[derive(Clone, Debug)]
pub struct OciSettings {
    /// The OCI runtime executable for each RuntimeClass handler. The key "" has the default runtime.
    pub runtimes: std::collections::BTreeMap<String, PathBuf>,
    /// The directory in which the OCI runtimes keep their state, passed to them as `--root`.
    pub root: PathBuf,
    /// The binary that runs as each container's supervisor, through its `supervise` command.
    pub supervisor: PathBuf,
    pub supervisor_cgroup: String,
    /// How long a call of the OCI runtime may take before it is killed. For an exec, only the time until its command
    /// starts counts.
    pub request_timeout: Duration,
    pub log_max_bytes: u64,
    pub log_max_files: usize,
}

/// Runs containers through the command line of runc, crun or any other OCI runtime.
#[derive(Clone, Debug)]
pub struct OciRuntime {
    pub(crate) settings: OciSettings,
    pub(crate) cgroups: Cgroups,
}

impl OciRuntime {
    pub fn new(settings: OciSettings, cgroups: Cgroups) -> Self {
        Self { settings, cgroups }
    }

    /// The mount point that must be hidden from `runtime`, if any. crun refuses a hybrid cgroup layout, so the cgroup
    /// v2 mount of such a layout is hidden from it. Other runtimes work as they are.
    pub(crate) fn cover_for(&self, runtime: &Path) -> Option<PathBuf> {
        let is_crun = runtime
            .file_name()
            .is_some_and(|name| name.to_string_lossy().contains("crun"));
        self.cgroups
            .hybrid_mount()
            .filter(|_| is_crun)
            .map(Path::to_owned)
    }

    /// Builds the instructions for a container's supervisor. The mounts that the supervisor prepares itself are moved
    /// out of the OCI configuration in `request`.
    fn supervise_spec(&self, request: &mut StartRequest) -> Result<SuperviseSpec, RuntimeError> {
        let runtime = self
            .settings
            .runtimes
            .get(&request.handler)
            .ok_or_else(|| RuntimeError::UnknownHandler(request.handler.clone()))?;
        let staged = staging::take_staged(&mut request.config);
        let users = staging::take_root(&mut request.config);
        let linux = request.config.linux().as_ref();
        Ok(SuperviseSpec {
            id: request.container.id.clone(),
            runtime: runtime.clone(),
            runtime_root: self.settings.root.clone(),
            runtime_timeout: self.settings.request_timeout,
            layers: request.layers.clone(),
            root_nodev: Option::zip(request.config.process().as_ref(), linux)
                .is_some_and(|(process, linux)| images_are_nodev(process, linux)),
            mount_label: linux.and_then(|linux| linux.mount_label().clone()),
            tty: request.tty,
            stdin: request.stdin,
            stdin_once: request.stdin_once,
            log_path: request.log_path.clone(),
            log_max_bytes: self.settings.log_max_bytes,
            log_max_files: self.settings.log_max_files,
            cgroup_path: request.cgroup_path.clone(),
            supervisor_cgroup: self.settings.supervisor_cgroup.clone(),
            cgroups: Some(self.cgroups.clone()),
            shared: staging::take_shared(&mut request.config, &request.container.dir.0),
            staged,
            users,
            joins_pid_namespace: request.sandbox.is_none() && joins_pid_namespace(&request.config),
            cover: self.cover_for(runtime),
            deadline_file: request.deadline_file.clone(),
            sandbox: request.sandbox.clone(),
        })
    }

    /// Writes what a supervisor needs into the container's directory. Blocking.
    fn write_bundle(&self, mut request: StartRequest) -> Result<(), RuntimeError> {
        let spec = self.supervise_spec(&mut request)?;
        let dir = &request.container.dir;
        let config = serde_json::to_vec(&request.config)
            .map_err(|error| RuntimeError::Failed(error.to_string()))?;
        std::fs::create_dir_all(&dir.0)
            .and_then(|()| std::fs::create_dir_all(&self.settings.root))
            .and_then(|()| std::fs::write(dir.oci_config(), config))
            .and_then(|()| dir.write_spec(&spec))
            .map_err(RuntimeError::io("writing the container directory"))
    }

    /// Kills the container of a dead supervisor and writes its exit record.
    async fn clean_up_lost(&self, container: &Container) -> Result<ExitRecord, RuntimeError> {
        if let Some(exit) = container.dir.exit() {
            return Ok(exit);
        }
        tracing::warn!(
            container = container.id,
            "the supervisor is gone; killing its container"
        );
        if let Ok(spec) = container.dir.spec() {
            self.runtime_call(&spec, &["delete", "--force", &container.id])
                .await;
            let cgroups = self.cgroups.clone();
            let clear = move || {
                cgroups.kill_all(&spec.cgroup_path);
                cgroups.remove(&spec.cgroup_path)
            };
            let _ = corten_base::tasks::blocking(clear).await;
        }
        let started = container.dir.started();
        let ended_with_host = started.as_ref().is_some_and(|run| run.boot_id != boot_id());
        let exit = ExitRecord {
            exit_code: if ended_with_host {
                UNKNOWN_EXIT_CODE
            } else {
                137
            },
            signal: None,
            oom_killed: false,
            memory_peak: None,
            started_at: started.map(|started| started.started_at),
            finished_at: Timestamp::now(),
            start_error: None,
            lost: true,
        };
        if container.dir.write_exit(&exit).is_err() {
            // Writing the exit record has failed, perhaps because the container has filled the disk. Free the
            // container's writable layer and try again. A second failure is only logged, because the pod must be able
            // to stop even without the record.
            let dir = container.dir.clone();
            let _ = corten_base::tasks::blocking(move || remove_writable_layer(&dir)).await;
            if let Err(error) = container.dir.write_exit(&exit) {
                tracing::warn!(container = container.id, %error, "cannot write the exit record");
            }
        }
        Ok(exit)
    }
}

/// Runs `work` on a container's OCI configuration, after all earlier such work for the container's pod. A pod decides
/// how large its configurations are and which paths they name, so it gets one thread for them and no more.
async fn in_turn<T: Send + 'static>(
    container: &Container,
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    let dir = container.dir.0.as_path();
    let containers = dir.ancestors().nth(2).unwrap_or(dir);
    let done = fs_calls::run("configure a container", containers, work).await;
    done.map_err(RuntimeError::io("configuring the container"))?
}

fn joins_pid_namespace(config: &Spec) -> bool {
    let linux = config.linux().iter();
    linux
        .flat_map(|it| it.namespaces().iter().flatten())
        .any(|it| it.typ() == LinuxNamespaceType::Pid && it.path().is_some())
}

/// Removes the writable layer of an ended run, and its copies of the image's `VOLUME`s. Its records, termination message
/// and logs stay. Blocking.
pub(crate) fn remove_writable_layer(dir: &ContainerDir) {
    for path in ["upper", "work", "volumes"].map(|name| dir.path(name)) {
        if let Err(error) = crate::host::mounts::ignore_absent(crate::tree::remove(&path)) {
            tracing::warn!(dir = %path.display(), %error, "not removed");
        }
    }
}

/// The description of a container's first process, from the configuration that it was created with.
pub fn first_process(dir: &ContainerDir) -> io::Result<Process> {
    // Parse only `process`, because earlier releases copied a Localhost seccomp profile into the rest of the file
    // unchecked.
    #[derive(serde::Deserialize)]
    struct Config {
        process: Process,
    }
    Ok(read_json::<Config>(&dir.oci_config())?.process)
}

#[async_trait]
impl ContainerRuntime for OciRuntime {
    async fn create_sandbox(
        &self,
        sandbox: Sandbox,
        hostname: String,
        sysctls: Vec<Setting>,
        owner: Option<Owner>,
    ) -> io::Result<()> {
        tokio::task::spawn_blocking(move || sandbox.create(&hostname, &sysctls, owner.as_ref()))
            .await?
    }

    fn has_sandbox(&self, sandbox: &Sandbox) -> bool {
        sandbox.is_intact()
    }

    async fn remove_sandbox(&self, sandbox: Sandbox) -> io::Result<()> {
        tokio::task::spawn_blocking(move || sandbox.remove()).await?
    }

    async fn start(&self, request: StartRequest) -> Result<StartOutcome, RuntimeError> {
        let this = self.clone();
        let container = request.container.clone();
        // Box the request, because it is large and passes through several futures.
        let request = Box::new(request);
        let write = move || this.write_bundle(*request);
        in_turn(&container, write).await?;
        let dir = &container.dir;
        let word = spawn::supervisor(&self.settings, dir).await?;
        if word == "started"
            && let Some(started) = dir.started()
        {
            return Ok(StartOutcome::Running(started));
        }
        if let Some(exit) = dir.exit() {
            return Ok(StartOutcome::Ended(exit));
        }
        let log = crate::supervisor::text::read(dir.path("supervisor.log")).unwrap_or_default();
        let cause = log.lines().last().unwrap_or("no output").to_owned();
        Err(RuntimeError::Failed(format!(
            "the container's supervisor failed: {cause}"
        )))
    }

    async fn recover(&self, container: &Container) -> Result<Option<StartOutcome>, RuntimeError> {
        // A supervisor that was just started may not have written a record yet, so wait as long as a slow creation of
        // the container takes.
        for _ in 0..300 {
            if let Some(exit) = container.dir.exit() {
                return Ok(Some(StartOutcome::Ended(exit)));
            }
            if !container.dir.is_supervised() {
                break;
            }
            if let Some(started) = container.dir.started() {
                return Ok(Some(StartOutcome::Running(started)));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if container.dir.started().is_some() {
            return self
                .clean_up_lost(container)
                .await
                .map(|exit| Some(StartOutcome::Ended(exit)));
        }
        Ok(None)
    }

    async fn wait(&self, container: &Container) -> Result<ExitRecord, RuntimeError> {
        loop {
            if let Some(exit) = container.dir.exit() {
                return Ok(exit);
            }
            session::wait_for_exit(&container.dir).await;
            if let Some(exit) = container.dir.exit() {
                return Ok(exit);
            }
            if !container.dir.is_supervised() {
                return self.clean_up_lost(container).await;
            }
            // The socket closed but the supervisor still runs, so it is about to write the exit record.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn signal(&self, container: &Container, signal: i32) -> Result<(), RuntimeError> {
        if container.dir.exit().is_some() {
            return Ok(());
        }
        if let Some(spec) = container.dir.spec().ok().filter(|it| it.sandbox.is_some()) {
            return gvisor::signal(&spec, signal).await;
        }
        let is_kill = signal == nix::sys::signal::Signal::SIGKILL as i32;
        // While the OCI runtime is still creating the container, its processes can be found only through its cgroup.
        if is_kill
            && container.dir.started().is_none()
            && let Ok(spec) = container.dir.spec()
        {
            let cgroups = self.cgroups.clone();
            let _ = corten_base::tasks::blocking(move || cgroups.kill_all(&spec.cgroup_path)).await;
        }
        let delivered = session::signal(&container.dir, signal).await.is_ok();
        // For SIGKILL, do not rely on the supervisor, but also signal the process directly. A supervisor that hangs or
        // has too many clients may accept the request without acting on it.
        if delivered && !is_kill {
            return Ok(());
        }
        if let Some(process) = container.dir.started().and_then(|it| it.process())
            && let Some(signal) = crate::supervisor::protocol::signal(signal)
        {
            process.signal(signal);
        }
        Ok(())
    }

    async fn exec_sync(
        &self,
        container: &Container,
        command: &[String],
        timeout: Option<Duration>,
    ) -> Result<Option<ExecOutput>, RuntimeError> {
        exec::sync(self, container, command, timeout).await
    }

    async fn exec_stream(
        &self,
        container: &Container,
        command: &[String],
        request: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError> {
        exec::stream(self, container, command, request).await
    }

    async fn attach(
        &self,
        container: &Container,
        request: &StreamRequest,
    ) -> Result<StreamSession, RuntimeError> {
        session::attach(&container.dir, request)
            .await
            .map_err(|_| RuntimeError::NotRunning(container.id.clone()))
    }

    async fn remove(&self, container: &Container) -> Result<(), RuntimeError> {
        if container.dir.is_supervised() {
            self.signal(container, 9).await?;
            let _ = tokio::time::timeout(Duration::from_secs(10), self.wait(container)).await;
        } else if container.dir.started().is_some() {
            self.clean_up_lost(container).await?;
        }
        // Wait up to 2 s for the container's supervisor to exit, because it still has some cleaning up to do after it
        // has written the exit record.
        for _ in 0..100 {
            if !container.dir.is_supervised() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Remove the directory on a thread of its own, because the container decides how many files its writable layer
        // has.
        let dir = container.dir.0.clone();
        let remove = move || crate::tree::remove(&dir);
        let removed = fs_calls::run("remove a container's files", &container.dir.0, remove).await;
        match removed.flatten() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(RuntimeError::Io {
                what: "removing the container directory",
                source: error,
            }),
            _ => Ok(()),
        }
    }

    fn is_gvisor(&self, handler: &str) -> bool {
        let runtime = self.settings.runtimes.get(handler);
        runtime.is_some_and(|runtime| gvisor::is_runsc(runtime))
    }
}

/// The ID and directory of the pause container of a pod in gVisor. It lies apart from the pod's own containers, and has
/// a name that none of them can have.
pub fn pause_container(pod_dir: &Path, uid: &str) -> Container {
    container_of(&pod_dir.join("gvisor"), uid, "POD", 0)
}

/// The ID and directory of one run (`attempt`) of a pod's container. The ID is deterministic, so a step that is
/// repeated after a crash finds the same container.
pub fn container_of(pod_dir: &Path, uid: &str, name: &str, attempt: u32) -> Container {
    let id = hex::encode(Sha256::digest(format!("{uid}/{name}/{attempt}")));
    let dir = pod_dir
        .join("containers")
        .join(name)
        .join(attempt.to_string());
    Container {
        id,
        dir: ContainerDir(dir),
    }
}
