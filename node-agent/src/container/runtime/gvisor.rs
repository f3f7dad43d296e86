//! The commands of gVisor's `runsc` that stand in for the host's kernel (docs/decisions/0075). A container in a sandbox
//! has no host process to signal, no host socket to dial and no cgroup of its own that counts its usage.
//!
//! Invariant: every call here has a time limit. A sandbox runs untrusted code, and may never answer.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use corten_base::command::{CommandError, run_within};
use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;

use super::RuntimeError;
use crate::cgroup::ContainerStats;
use crate::container::spec::gvisor::PAUSE_PROGRAM;
use crate::supervisor::record::{ContainerDir, SuperviseSpec};

/// The program of pause containers, which the build script compiles.
const PAUSE: &[u8] = include_bytes!(env!("CORTEN_PAUSE_BINARY"));
/// The time limit for the calls that change nothing: reading a container's usage, and connecting to a port.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether an OCI runtime is gVisor. Its file name decides, so that a script such as `runsc-kvm` can add flags.
pub fn is_runsc(runtime: &Path) -> bool {
    let name = runtime.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b"runsc")
}

/// Makes the directory `layer` the only image layer of a pause container. Blocking.
pub fn write_pause_layer(layer: &Path) -> io::Result<()> {
    let program = layer.join(PAUSE_PROGRAM);
    std::fs::create_dir_all(layer)?;
    std::fs::write(&program, PAUSE)?;
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o555))
}

/// Sends a signal to the first process of a container in a sandbox. A container that has exited is no error.
///
/// A sandbox that does not answer SIGKILL in time is killed as a whole, because nothing else can end the container.
pub(super) async fn signal(spec: &SuperviseSpec, signal: i32) -> Result<(), RuntimeError> {
    let mut call = command(spec);
    call.args(["kill", &spec.id, &signal.to_string()]);
    let error = match run_within(call, "", spec.runtime_timeout).await {
        Ok(_) | Err(CommandError::Failed { .. }) => return Ok(()),
        Err(error) => error,
    };
    let pause = spec.sandbox.as_ref().map(|sandbox| sandbox.pause());
    if signal == Signal::SIGKILL as i32
        && let Some(sandbox) = pause.and_then(|pause| pause.started()?.process())
    {
        sandbox.kill();
    }
    Err(RuntimeError::Failed(format!(
        "OCI runtime kill failed: {error}"
    )))
}

/// Kills the process that an exec has started. `pid` is its PID in the sandbox. A failure is only logged, because the
/// process may have exited.
pub(super) async fn kill_exec(spec: &SuperviseSpec, pid: i32) {
    let mut call = command(spec);
    call.args(["kill", "--pid", &pid.to_string(), &spec.id, "KILL"]);
    if let Err(error) = run_within(call, "", QUERY_TIMEOUT).await {
        tracing::debug!(container = spec.id, %error, "cannot kill a command in a sandbox");
    }
}

/// Connects to a TCP port on the loopback interface of the sandbox that has the pause container `pause`.
pub async fn connect(pause: &ContainerDir, port: u16) -> io::Result<UnixStream> {
    let spec = pause.spec()?;
    let name = format!("forward-{}", uuid::Uuid::new_v4().simple());
    // The socket is reached through its directory, because its path may be longer than a socket address allows.
    let directory = File::open(&pause.0)?;
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()))?;
    // The runtime connects to the socket, hands its end to the sandbox, and exits.
    let mut call = command(&spec);
    call.current_dir(&pause.0).args([
        "port-forward",
        "--stream",
        &name,
        &spec.id,
        &port.to_string(),
    ]);
    let handed_over = run_within(call, "", QUERY_TIMEOUT).await;
    let _ = std::fs::remove_file(pause.path(&name));
    handed_over.map_err(io::Error::other)?;
    let (stream, _) = tokio::time::timeout(QUERY_TIMEOUT, listener.accept()).await??;
    Ok(stream)
}

/// The CPU time, memory and processes of a container in a sandbox, as the sandbox counts them.
pub async fn usage(container: &ContainerDir) -> io::Result<ContainerStats> {
    let spec = container.spec()?;
    let mut call = command(&spec);
    call.args(["events", "--stats", &spec.id]);
    let printed = run_within(call, "", QUERY_TIMEOUT).await;
    let event: Value = serde_json::from_str(&printed.map_err(io::Error::other)?)?;
    let number = |pointer: &str| event.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
    let memory_bytes = number("/data/memory/usage/usage");
    Ok(ContainerStats {
        cpu_usage_nanos: number("/data/cpu/usage/total"),
        memory_usage_bytes: memory_bytes,
        memory_working_set_bytes: memory_bytes,
        pids: number("/data/pids/current"),
        ..ContainerStats::default()
    })
}

fn command(spec: &SuperviseSpec) -> Command {
    let mut command = Command::new(&spec.runtime);
    command.arg("--root").arg(&spec.runtime_root);
    command
}
