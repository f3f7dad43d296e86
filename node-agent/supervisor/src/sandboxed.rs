//! The exit of a container that runs in its pod's gVisor sandbox (docs/decisions/0075). Such a container is no process
//! of the host. The supervisor's child is the runtime's `wait` command instead, which prints the container's exit code.
//!
//! Invariant: if a container ends because its sandbox has died, the sandbox's exit is recorded before the container's,
//! unless that takes longer than `SANDBOX_EXIT_WAIT`. So the agent does not restart the container in a dead sandbox.

use std::io;
use std::process::ChildStdout;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::launch;
use crate::process::Process;
use crate::record::{ContainerDir, ExitRecord, SuperviseSpec};

/// How long the supervisor of the sandbox's pause container may take to record the death of the sandbox.
const SANDBOX_EXIT_WAIT: Duration = Duration::from_secs(10);
/// The exit code of a container that the runtime has lost, which is that of SIGKILL.
const KILLED: i32 = 137;

/// The output of a running `wait` command of the runtime.
pub(crate) struct Waiter {
    output: ChildStdout,
    /// The directory of the sandbox's pause container.
    pause: ContainerDir,
}

/// How a container in a sandbox has ended.
pub(crate) struct End {
    pub(crate) exit_code: i32,
    /// The exit of the sandbox, if the container has died with it.
    pub(crate) sandbox: Option<ExitRecord>,
}

impl Waiter {
    /// Begins to wait for the started container in `spec`. The returned child process exits when the container does.
    pub(crate) fn start(spec: &SuperviseSpec, pause: ContainerDir) -> io::Result<(Self, Process)> {
        let mut child = launch::runtime_command(spec)
            .args(["wait", &spec.id])
            .spawn()?;
        match (child.stdout.take(), Process::child(child.id())) {
            (Some(output), Some(process)) => Ok((Self { output, pause }, process)),
            _ => Err(io::Error::other("cannot open the runtime's process")),
        }
    }

    /// Reads the result of the `wait` command, which must have exited.
    pub(crate) fn end(self) -> End {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Printed {
            exit_status: i32,
        }
        let text = io::read_to_string(self.output).unwrap_or_default();
        if let Ok(Printed { exit_status }) = serde_json::from_slice(text.as_bytes()) {
            return End {
                exit_code: exit_status,
                sandbox: None,
            };
        }
        let deadline = Instant::now() + SANDBOX_EXIT_WAIT;
        while self.pause.exit().is_none() && self.pause.0.exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        End {
            exit_code: KILLED,
            sandbox: self.pause.exit(),
        }
    }
}
