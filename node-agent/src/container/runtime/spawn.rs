//! Starts the container runtime's helper processes: supervisors, and calls of the OCI runtime that must not see a
//! hybrid cgroup tree.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use corten_base::command::{CommandError, run_within};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

use super::{OciRuntime, OciSettings, RuntimeError};
use crate::supervisor::record::{ContainerDir, SuperviseSpec};
use crate::supervisor::{mounts, staged};

/// The most calls of the OCI runtime that the start of a container takes: `delete`, `create` and `start`.
const START_CALLS: u32 = 3;
/// The time that a supervisor gets for the start of a container besides the calls of the OCI runtime.
const PREPARATION: Duration = Duration::from_secs(60);

/// Starts a supervisor and returns its status: `started`, `failed`, or empty if it died. A supervisor that reports
/// nothing in time is killed. It limits the calls of the OCI runtime itself, but not its own calls on the pod's
/// volumes.
pub(super) async fn supervisor(
    settings: &OciSettings,
    dir: &ContainerDir,
) -> Result<String, RuntimeError> {
    let log = File::create(dir.path("supervisor.log"))
        .map_err(RuntimeError::io("creating the supervisor's log"))?;
    let mut child = Command::new(&settings.supervisor)
        .arg("supervise")
        .arg("--bundle")
        .arg(&dir.0)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        // Give the supervisor its own process group, so that Ctrl-C on the agent's terminal does not reach it.
        .process_group(0)
        .kill_on_drop(false)
        .spawn()
        .map_err(RuntimeError::io("starting the supervisor"))?;
    let limit = settings.request_timeout * START_CALLS + PREPARATION;
    let mut word = String::new();
    if let Some(mut stdout) = child.stdout.take() {
        let mut buffer = [0_u8; 16];
        let Ok(read) = tokio::time::timeout(limit, stdout.read(&mut buffer)).await else {
            // The killed supervisor is not waited for, because a process that hangs in the kernel outlives SIGKILL.
            // Tokio reaps it in the background.
            let _ = child.start_kill();
            return Err(RuntimeError::Failed(format!(
                "the container's mounts were not prepared within {} s",
                limit.as_secs()
            )));
        };
        let count = read.map_err(RuntimeError::io("listening to the supervisor"))?;
        word = String::from_utf8_lossy(&buffer[..count]).into_owned();
    }
    // Reap the supervisor when it ends. If this task is dropped first, the supervisor keeps running.
    corten_base::tasks::spawn(
        "supervisor-reaper",
        corten_base::tasks::TaskKind::Background,
        async move {
            let _ = child.wait().await;
        },
    );
    Ok(word)
}

/// Makes `command` run in its own mount namespace, with the mount point `cover` hidden. For a container with a user
/// namespace, it also creates the rootfs mount point, where runc starts an exec. Does nothing if neither is needed.
#[expect(unsafe_code, reason = "the steps must run between fork and exec")]
pub(super) fn hide(command: &mut Command, cover: Option<PathBuf>, has_users: bool) {
    if cover.is_none() && !has_users {
        return;
    }
    let steps = move || {
        mounts::own_mount_namespace()?;
        if let Some(cover) = &cover {
            mounts::cover(cover)?;
        }
        if has_users {
            staged::make_staging_dir()?;
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls on paths allocated before the fork; it takes no lock and
    // allocates nothing (nix turns short paths into C strings on the stack).
    unsafe { command.pre_exec(steps) };
}

impl OciRuntime {
    /// Builds a command that calls the OCI runtime of the container in `spec`. Its stdin is a pipe, which the caller
    /// closes if it has no input. No stream may be the host's `/dev/null`, because crun before 1.24 changes the owner
    /// of the streams it is given.
    pub(super) fn command(&self, spec: &SuperviseSpec) -> Command {
        let mut command = Command::new(&spec.runtime);
        command
            .arg("--root")
            .arg(&spec.runtime_root)
            .stdin(Stdio::piped());
        hide(&mut command, spec.cover.clone(), spec.users.is_some());
        command
    }

    /// Spawns `call`, a [`Self::command`], with pipes for stdin, stdout and stderr that no container process holds. A
    /// container that held one end of such a pipe could block every use of the other end, and so block a thread of the
    /// agent.
    ///
    /// runc copies the streams to the container itself. crun passes its own streams on to the container, so a relay
    /// process is put in between for each stream.
    pub(super) fn spawn_piped(&self, mut call: Command) -> io::Result<Child> {
        let program = Path::new(call.as_std().get_program())
            .file_name()
            .unwrap_or_default();
        if program.as_encoded_bytes().starts_with(b"runc") {
            return call.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        }
        // A relay process exits when its input or its output closes, and Tokio reaps it.
        let relayed_pipe = || -> io::Result<(OwnedFd, OwnedFd)> {
            let (input, writer) = io::pipe()?;
            let (reader, output) = io::pipe()?;
            Command::new(&self.settings.supervisor)
                .args(["supervise", "--relay"])
                .stdin(input)
                .stdout(output)
                .spawn()?;
            Ok((reader.into(), writer.into()))
        };
        let stdin = relayed_pipe()?;
        let stdout = relayed_pipe()?;
        let stderr = relayed_pipe()?;
        let mut child = call
            .stdin(stdin.0)
            .stdout(stdout.1)
            .stderr(stderr.1)
            .spawn()?;
        drop(call);
        child.stdin = Some(ChildStdin::from_std(stdin.1.into())?);
        child.stdout = Some(ChildStdout::from_std(stdout.0.into())?);
        child.stderr = Some(ChildStderr::from_std(stderr.0.into())?);
        Ok(child)
    }

    /// Runs a short command of the container's OCI runtime. A failure is only logged, because deleting a container that
    /// is already gone fails too.
    pub(super) async fn runtime_call(&self, spec: &SuperviseSpec, args: &[&str]) {
        let mut command = self.command(spec);
        command.args(args);
        match run_within(command, "", self.settings.request_timeout).await {
            Ok(_) => {}
            Err(error @ CommandError::Failed { .. }) => {
                tracing::debug!(?args, %error, "a call of the runtime failed")
            }
            Err(error) => tracing::warn!(?args, %error, "cannot call the runtime"),
        }
    }
}
