//! Starts and stops the pause process, PID 1 of a pod with `shareProcessNamespace`. Other pods have none.
//!
//! Containers with CAP_SYS_PTRACE can control it, so it runs as an unprivileged user without capabilities, in the pod's
//! namespaces, with an empty root.

use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::container::sandbox::{Sandbox, pin};
use crate::supervisor::record::{process_start_ticks, read_json, write_json};
use crate::traits::SetupError;

#[derive(Serialize, Deserialize)]
struct PauseRecord {
    pid: i32,
    start_ticks: u64,
}

fn record_path(shared: &Shared) -> PathBuf {
    shared.pod_dir().join("pause.json")
}

fn living(shared: &Shared) -> Option<i32> {
    let record: PauseRecord = read_json(&record_path(shared)).ok()?;
    (process_start_ticks(record.pid) == Some(record.start_ticks)).then_some(record.pid)
}

/// Makes sure that the process lives and its namespace is pinned.
pub(super) async fn ensure(
    shared: &Shared,
    sandbox: &Sandbox,
    cgroup: &str,
) -> Result<(), SetupError> {
    if living(shared).is_some() {
        return Ok(());
    }
    let program = sandbox
        .pin_program(&shared.context.binary)
        .map_err(SetupError::host("pinning the pause program"))?;
    let output = tokio::process::Command::new(program)
        .arg("pause")
        .arg(&sandbox.run)
        .process_group(0)
        .stdin(Stdio::null())
        .output()
        .await
        .map_err(SetupError::host("starting the pause process"))?;
    let pid: i32 = String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .map_err(|_| {
            std::io::Error::other(format!(
                "pause: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            ))
        })?;
    pin(format!("/proc/{pid}/ns/pid"), &sandbox.pid_pin())
        .map_err(SetupError::host("pinning the process namespace"))?;
    let group = format!("{cgroup}/pause");
    let number = u32::try_from(pid).unwrap_or(0);
    shared
        .context
        .cgroups
        .create(&group)
        .and_then(|()| shared.context.cgroups.enter(&group, number))
        .map_err(SetupError::host("moving the pause process"))?;
    let record = PauseRecord {
        pid,
        start_ticks: process_start_ticks(pid).unwrap_or(0),
    };
    write_json(&record_path(shared), &record).map_err(SetupError::from)
}

/// Kills the process, and with it everything in its PID namespace.
pub(super) fn end(shared: &Shared) {
    if let Some(pid) = living(shared) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    let _ = std::fs::remove_file(record_path(shared));
}
