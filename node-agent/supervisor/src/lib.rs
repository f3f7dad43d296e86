//! The supervisor: one tiny process per container that outlives the agent. It is the container's reaper, its log writer and
//! its attach point, and it knows nothing of pods or the API. Invariant: whoever holds the `lock` file of a container
//! directory is that container's supervisor, and `exit.json` appears exactly once, complete.
//!
//! ```text
//! agent --spawn--> supervisor --create/start--> container init (child by subreaper)
//!   |                 |  stdout, stderr -> CRI log (rotated)
//!   +---- socket -----+  attach, signals, exit notice
//! ```
//!
//! The supervisor is a separate crate to keep the memory per container low (see docs/decisions/0013). The node agent
//! links the library for the shared formats, and embeds the binary.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! run                        the life of a supervisor
//! sandboxed                  the exit of a container in a gVisor sandbox
//! launch, pause, fence       calls of the runtime; the pause process; a fenced pod's deadline
//! log_budget                 the CPU time for a container's output
//! hub, mounts, record        attached clients; the root file system; the container directory
//! namespaces, staged         a pod's namespaces; prepared bind mounts
//! cgroup, cri_log, protocol  cgroups v1 and v2; the log file; frames between agent and supervisor
//! process                    processes whose identity is verified
//! mount_options              the length limit of mount options
//! text, user_namespace       files that need not be UTF-8; what differs on a rootless node
//! ```

pub mod record;

pub mod cgroup;
pub mod cri_log;
pub mod fence;
pub mod launch;
pub mod mount_options;
pub mod mounts;
pub mod namespaces;
pub mod process;
pub mod protocol;
pub mod staged;
pub mod text;
pub mod user_namespace;

mod hub;
mod log_budget;
mod pause;
mod run;
mod sandboxed;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::ExitCode;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub use pause::pause_main;

/// Entry point of `supervise --bundle DIR` and `supervise --relay`; `args` are the arguments after the word `supervise`.
pub fn supervise_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args = args.into_iter();
    let dir = match (args.next(), args.next()) {
        (Some(flag), Some(dir)) if flag == "--bundle" => PathBuf::from(dir),
        (Some(flag), None) if flag == "--relay" => {
            return relay().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
        }
        _ => {
            eprintln!("usage: supervise --bundle DIR");
            return ExitCode::from(64);
        }
    };
    match run::run(&dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("supervisor of {}: {error}", dir.display());
            ExitCode::FAILURE
        }
    }
}

/// Copies stdin to stdout with plain reads and writes, without buffering. `io::copy` is not used, because it splices
/// between pipes, which holds the kernel's locks of both pipes at once.
fn relay() -> io::Result<()> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let mut fds = [
            PollFd::new(input.as_fd(), PollFlags::POLLIN),
            PollFd::new(output.as_fd(), PollFlags::empty()),
        ];
        poll(&mut fds, PollTimeout::NONE)?;
        // Any poll event on stdout is an error or a hang-up, which means that stdout has no reader any more.
        if fds[1].any() == Some(true) {
            return Ok(());
        }
        match input.read(&mut buffer)? {
            0 => return Ok(()),
            count => output.write_all(&buffer[..count])?,
        }
    }
}
