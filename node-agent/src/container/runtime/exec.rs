//! Runs commands in running containers through the OCI runtime's `exec`. A command gets the container's own process
//! description with other arguments, and so the same user, environment, capabilities and filters.
//!
//! Invariant: a failure of the runtime is an error, and never an exit code or output of the command. runc and crun
//! write the PID file only once the command has started, which tells the two apart.

use std::path::PathBuf;
use std::time::Duration;

use corten_api::messages::probe::ProbeFailure;
use corten_base::tasks::{self, TaskKind};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};

use super::gate::Gated;
use super::{Container, ExecOutput, OciRuntime, RuntimeError, gvisor, pty};
use crate::cgroup::Cgroups;
use crate::supervisor::launch::last_logged;
use crate::supervisor::process::{MountNamespace, Process};
use crate::supervisor::record::{ContainerDir, SuperviseSpec};
use crate::traits::{StreamExit, StreamRequest, StreamSession, TerminalSize};

/// How many bytes of a synchronous exec's output are kept.
const OUTPUT_MAX: usize = 10 * 1024;
/// The size of an exec's terminal until the client sends one.
const TERMINAL: TerminalSize = TerminalSize {
    width: 80,
    height: 24,
};
/// How long an exec's output is still read after its command has ended, since the command's children may hold the pipes
/// open. This matters for crun. runc itself waits for those children.
const OUTPUT_DRAIN: Duration = Duration::from_millis(500);
/// How many times an exec checks, at intervals of `CREATION_POLL`, whether another container of the pod is still being
/// created, before it gives up.
const CREATION_POLLS: u32 = 500;
const CREATION_POLL: Duration = Duration::from_millis(20);
/// How often an exec looks for the PID file of its command.
const START_POLL: Duration = Duration::from_millis(10);

/// The temporary files of one exec in a container. They are removed on drop.
struct ExecFiles {
    process: PathBuf,
    pid: PathBuf,
    /// The file in which the OCI runtime logs its errors for this exec.
    log: PathBuf,
    /// How long the OCI runtime may take to start the command.
    start_timeout: Duration,
    /// The container's cgroup. The PID in the exec's PID file is killed only if that process is in this cgroup.
    cgroup: (Cgroups, String),
    /// The container's directory. On a node without cgroups, its mount namespace takes the place of its cgroup.
    container: ContainerDir,
    /// The container's spec if it runs in gVisor. The PID in the exec's PID file is then one inside the sandbox.
    gvisor: Option<SuperviseSpec>,
}

impl Drop for ExecFiles {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.process);
        let _ = std::fs::remove_file(&self.pid);
        let _ = std::fs::remove_file(&self.log);
    }
}

async fn prepare(
    runtime: &OciRuntime,
    container: &Container,
    command: &[String],
    tty: bool,
) -> Result<(Command, ExecFiles), RuntimeError> {
    let own = runtime.clone();
    let target = container.clone();
    let command = command.to_vec();
    let work = move || describe(&own, &target, command, tty);
    let prepared = super::in_turn(container, work).await?;
    // In a pod with a shared PID namespace, no command may begin while the runtime creates another container, so wait
    // for that.
    for _ in 0..CREATION_POLLS {
        if !container.dir.is_creation_locked() {
            return Ok(prepared);
        }
        tokio::time::sleep(CREATION_POLL).await;
    }
    let cause = "another container of the pod is still being created";
    Err(RuntimeError::Failed(cause.to_owned()))
}

/// Writes the process description for an exec, which has the container's whole environment, and builds the OCI
/// runtime's command. Blocking.
fn describe(
    runtime: &OciRuntime,
    container: &Container,
    command: Vec<String>,
    tty: bool,
) -> Result<(Command, ExecFiles), RuntimeError> {
    if container.dir.exit().is_some() || container.dir.started().is_none() {
        return Err(RuntimeError::NotRunning(container.id.clone()));
    }
    let spec = container
        .dir
        .spec()
        .map_err(RuntimeError::io("reading the container directory"))?;
    let mut process = super::first_process(&container.dir)
        .map_err(RuntimeError::io("reading the container configuration"))?;
    process.set_args(Some(command)).set_terminal(Some(tty));
    let env = process.env_mut().get_or_insert_default();
    if tty && !env.iter().any(|variable| variable.starts_with("TERM=")) {
        env.push("TERM=xterm".to_owned());
    }
    let stem = format!("exec-{}", uuid::Uuid::new_v4().simple());
    let files = ExecFiles {
        process: container.dir.path(&format!("{stem}.json")),
        pid: container.dir.path(&format!("{stem}.pid")),
        log: container.dir.path(&format!("{stem}.log")),
        start_timeout: runtime.settings.request_timeout,
        cgroup: (runtime.cgroups.clone(), spec.cgroup_path.clone()),
        container: container.dir.clone(),
        gvisor: gvisor::is_runsc(&spec.runtime).then(|| spec.clone()),
    };
    let bytes =
        serde_json::to_vec(&process).map_err(|error| RuntimeError::Failed(error.to_string()))?;
    std::fs::write(&files.process, bytes)
        .map_err(RuntimeError::io("writing the exec description"))?;
    let mut call = runtime.command(&spec);
    call.arg("--log")
        .arg(&files.log)
        .args(["--log-format", "json", "exec"])
        .arg("--process")
        .arg(&files.process);
    if files.gvisor.is_some() {
        // gVisor has no flag for a terminal. It looks at its own streams.
        call.arg("--internal-pid-file").arg(&files.pid);
    } else {
        call.arg("--pid-file").arg(&files.pid);
        call.args(tty.then_some("--tty"));
    }
    call.arg(&container.id).kill_on_drop(true);
    Ok((call, files))
}

/// Kills the process that an exec has started in the container. The OCI runtime then reports its end. The runtime can
/// outlive the process, whose PID may then have been reused, so the kill is limited to the container's cgroup.
async fn kill_process(files: &ExecFiles) {
    let text = std::fs::read_to_string(&files.pid).unwrap_or_default();
    if let Ok(pid) = text.trim().parse::<i32>() {
        if let Some(spec) = &files.gvisor {
            return gvisor::kill_exec(spec, pid).await;
        }
        let (cgroups, path) = files.cgroup.clone();
        let container = files.container.clone();
        let kill = move || {
            if cgroups != Cgroups::NONE {
                cgroups.kill(&path, pid);
            } else if let Some(first) = container.started().and_then(|run| run.process())
                && let Ok(namespace) = MountNamespace::of(&first)
            {
                namespace.kill(pid);
            }
        };
        let _ = tasks::blocking(kill).await;
    }
}

/// Waits until the runtime, which is `child`, has started the command. Cancel-safe.
async fn started(child: &mut Child, files: &ExecFiles) -> Result<(), RuntimeError> {
    let deadline = tokio::time::Instant::now() + files.start_timeout;
    let cause = loop {
        let exit = tokio::time::timeout(START_POLL, exit_code(child))
            .await
            .ok()
            .transpose()?;
        match exit {
            Some(0) => return Ok(()),
            _ if files.pid.exists() => return Ok(()),
            Some(code) => {
                break last_logged(&files.log).unwrap_or_else(|| format!("exit code {code}"));
            }
            None if tokio::time::Instant::now() < deadline => {}
            None => {
                break format!(
                    "the command did not start within {} s",
                    files.start_timeout.as_secs()
                );
            }
        }
    };
    let failure = ProbeFailure::ExecFailed { cause: &cause };
    Err(RuntimeError::Failed(failure.to_string()))
}

async fn exit_code(child: &mut Child) -> Result<i32, RuntimeError> {
    use std::os::unix::process::ExitStatusExt;
    let status = child
        .wait()
        .await
        .map_err(RuntimeError::io("waiting for exec"))?;
    Ok(status
        .code()
        .unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
}

pub(super) async fn sync(
    runtime: &OciRuntime,
    container: &Container,
    command: &[String],
    timeout: Option<Duration>,
) -> Result<Option<ExecOutput>, RuntimeError> {
    let (call, files) = prepare(runtime, container, command, false).await?;
    let mut child = runtime
        .spawn_piped(call)
        .map_err(RuntimeError::io("starting exec"))?;
    drop(child.stdin.take());
    let mut out = child.stdout.take();
    let mut err = child.stderr.take();
    let limit = timeout.unwrap_or(Duration::from_secs(24 * 3600));
    let collect = async {
        let mut first = Vec::new();
        let mut second = Vec::new();
        tokio::join!(
            read_some(out.as_mut(), &mut first),
            read_some(err.as_mut(), &mut second)
        );
        first.extend(second);
        first.truncate(OUTPUT_MAX);
        first
    };
    tokio::pin!(collect);
    let ended = tokio::time::timeout(limit, async {
        let mut collected = None;
        let code = {
            let waiting = async {
                started(&mut child, &files).await?;
                exit_code(&mut child).await
            };
            tokio::pin!(waiting);
            loop {
                tokio::select! {
                    biased;
                    output = &mut collect, if collected.is_none() => collected = Some(output),
                    code = &mut waiting => break code,
                }
            }
        };
        if collected.is_none() {
            collected = tokio::time::timeout(OUTPUT_DRAIN, &mut collect).await.ok();
        }
        (code, collected)
    })
    .await;
    match ended {
        Ok((code, output)) => Ok(Some(ExecOutput {
            code: code?,
            output: String::from_utf8_lossy(&output.unwrap_or_default()).into_owned(),
        })),
        Err(_elapsed) => {
            kill_process(&files).await;
            let _ = tokio::time::timeout(Duration::from_secs(2), child.wait()).await;
            Ok(None)
        }
    }
}

async fn read_some<R: tokio::io::AsyncRead + Unpin>(from: Option<&mut R>, into: &mut Vec<u8>) {
    let Some(from) = from else { return };
    let mut buffer = [0_u8; 4096];
    // Output beyond the limit is read and dropped, so that the command does not block on a full pipe.
    while let Ok(count) = from.read(&mut buffer).await {
        if count == 0 {
            return;
        }
        let room = OUTPUT_MAX.saturating_sub(into.len());
        into.extend_from_slice(&buffer[..count.min(room)]);
    }
}

pub(super) async fn stream(
    runtime: &OciRuntime,
    container: &Container,
    command: &[String],
    request: &StreamRequest,
) -> Result<StreamSession, RuntimeError> {
    let (mut call, files) = prepare(runtime, container, command, request.tty).await?;
    let (exit_sender, exit) = oneshot::channel();
    let (open_gate, gate) = oneshot::channel();
    if request.tty {
        let (master, slave) =
            pty::open(TERMINAL).map_err(RuntimeError::io("opening a terminal"))?;
        own_terminal(&mut call);
        let copy = || {
            slave
                .try_clone()
                .map_err(RuntimeError::io("opening a terminal"))
        };
        call.stdin(copy()?).stdout(copy()?).stderr(copy()?);
        let child = call.spawn().map_err(RuntimeError::io("starting exec"))?;
        drop((call, slave));
        let resize = follow_sizes(&master, &child, &files);
        tasks::spawn(
            "exec-wait",
            TaskKind::Connection,
            finish(child, files, open_gate, exit_sender),
        );
        return Ok(StreamSession {
            stdin: request.stdin.then(|| Box::new(master.clone()) as _),
            stdout: Some(Box::new(Gated::new(master, gate))),
            stderr: None,
            resize: Some(resize),
            exit,
        });
    }
    let mut child = runtime
        .spawn_piped(call)
        .map_err(RuntimeError::io("starting exec"))?;
    let stdin = child.stdin.take().filter(|_| request.stdin);
    let stdout = keep_or_drain(child.stdout.take(), request.stdout);
    let stderr = keep_or_drain(child.stderr.take(), request.stderr);
    let session = StreamSession {
        stdin: stdin.map(|pipe| Box::new(pipe) as _),
        stdout: stdout.map(|pipe| Box::new(pipe) as _),
        stderr: stderr.map(|pipe| Box::new(Gated::new(pipe, gate)) as _),
        resize: None,
        exit,
    };
    tasks::spawn(
        "exec-wait",
        TaskKind::Connection,
        finish(child, files, open_gate, exit_sender),
    );
    Ok(session)
}

/// Returns `pipe` if the client wants that output stream. Otherwise the pipe is drained in the background until its
/// last writer closes it, so that a background child of the command neither blocks nor gets SIGPIPE.
fn keep_or_drain<R>(pipe: Option<R>, is_wanted: bool) -> Option<R>
where
    R: tokio::io::AsyncRead + Unpin + Send + 'static,
{
    if is_wanted {
        return pipe;
    }
    let mut pipe = pipe?;
    tasks::spawn("exec-drain", TaskKind::Connection, async move {
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    });
    None
}

fn follow_sizes(
    master: &pty::PtyMaster,
    child: &Child,
    files: &ExecFiles,
) -> mpsc::Sender<TerminalSize> {
    let (resize, mut sizes) = mpsc::channel::<TerminalSize>(4);
    let sized = master.clone();
    let pid_file = files.pid.clone();
    let relay = child.id().and_then(Process::child);
    let description = files.process.clone();
    tasks::spawn("exec-resize", TaskKind::Connection, async move {
        while let Some(size) = sizes.recv().await {
            let _ = sized.resize(size);
            // Wait for the PID file, because the runtime has the command's terminal only once it has written that file.
            // Both files are removed when the runtime exits.
            while description.exists() && !pid_file.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if let Some(relay) = &relay
                && pid_file.exists()
                && let Err(error) = pty::resize_relayed(relay, size)
            {
                tracing::debug!(%error, "cannot resize the terminal of a command");
            }
        }
    });
    resize
}

/// Waits for a streamed exec's command and sends its exit code, or kills the command if the client's session is dropped
/// first.
async fn finish(
    mut child: Child,
    files: ExecFiles,
    open_gate: oneshot::Sender<()>,
    mut sender: oneshot::Sender<StreamExit>,
) {
    let run = async {
        started(&mut child, &files).await?;
        // Release the output that was held back until the command started. The send fails if the client has not asked
        // for that stream.
        let _ = open_gate.send(());
        exit_code(&mut child).await
    };
    let exit = tokio::select! {
        biased;
        code = run => match code {
            Ok(code) => StreamExit::Code(code),
            Err(error) => StreamExit::Failed(error.to_string()),
        },
        () = sender.closed() => {
            kill_process(&files).await;
            let _ = tokio::time::timeout(OUTPUT_DRAIN, child.wait()).await;
            return;
        }
    };
    let _ = sender.send(exit);
}

/// Makes the child's stdin its controlling terminal, so that resizing reaches the runtime as a signal.
#[expect(unsafe_code, reason = "the steps must run between fork and exec")]
fn own_terminal(call: &mut Command) {
    let steps = || {
        nix::unistd::setsid()?;
        rustix::process::ioctl_tiocsctty(std::io::stdin())?;
        Ok(())
    };
    // SAFETY: the closure makes only two system calls, and neither allocates nor takes a lock.
    unsafe { call.pre_exec(steps) };
}
