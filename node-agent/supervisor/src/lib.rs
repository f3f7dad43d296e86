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
//! It is a separate crate to keep per-container memory low: docs/decisions/0013. The agent links the library for shared
//! formats, and embeds the binary.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! run                        the life of a supervisor
//! launch, pause, fence       calls of the runtime; the pause process; a fenced pod's deadline
//! hub, mounts, record        attached clients; the root file system; the container directory
//! namespaces, staged         a pod's namespaces; prepared bind mounts
//! cgroup, cri_log, protocol  cgroups v1 and v2; the log file; frames between agent and supervisor
//! process                    processes whose identity is verified
//! mount_options              the length limit of mount options
//! text                       files that need not be UTF-8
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

mod hub;
mod pause;
mod run;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

pub use pause::pause_main;

/// Entry point of `supervise --bundle DIR`; `args` are the arguments after the word `supervise`.
pub fn supervise_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args = args.into_iter();
    let dir = match (args.next(), args.next()) {
        (Some(flag), Some(dir)) if flag == "--bundle" => PathBuf::from(dir),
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
