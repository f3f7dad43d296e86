//! The hidden command `corten test watch`, which cleans up after a `corten test run` that gets SIGKILL.
//!
//! The watcher reads a pipe whose other end only `run` holds, so the pipe closes however `run` ends. The pipe carries
//! numbers of 4 bytes each: the argument of `kill` that reaches the command when it starts, and 0 when it has ended.
//!
//! Invariant: the watcher is ready before the cluster starts, and knows the command before the command runs.

use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use anyhow::{Context, Result};
use clap::builder::{PathBufValueParser, TypedValueParser};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::signals::Group;
use crate::cluster::Directory;
use crate::cluster::background::{self, Report};

/// The arguments of the watcher's process.
#[derive(Debug, clap::Args)]
pub(super) struct Watch {
    /// The directory of the cluster that is stopped together with its forks.
    #[arg(value_parser = PathBufValueParser::new().try_map(Directory::from_argument))]
    directory: Directory,
}

impl Watch {
    /// Waits for the end of `run`, and then ends what it has left.
    pub(super) fn run(self) -> Result<()> {
        Report::detach()?.ready()?;
        let mut messages = Vec::new();
        io::stdin().read_to_end(&mut messages)?;
        let last = messages
            .last_chunk()
            .map(|bytes| i32::from_ne_bytes(*bytes));
        // For `kill`, 0 means the caller's own group, and -1 means all processes.
        if let Some(command) = last.filter(|target| target.unsigned_abs() > 1) {
            // A command in the group of `run` has ended already if the signal went to that whole group.
            let _ = kill(Pid::from_raw(command), Signal::SIGKILL);
        }
        self.directory.stop_with_forks()
    }
}

/// The handle of `run` to its watcher.
pub(super) struct Watcher {
    process: Child,
    pipe: PipeWriter,
}

impl Watcher {
    /// Starts a watcher for the cluster that is going to run in `directory`.
    pub(super) fn start(directory: &Directory) -> Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let mut command = background::command("watch")?;
        command.arg(directory.path()).stdin(reader);
        let process = background::start(command).context("the watcher cannot start")?;
        Ok(Self { process, pipe })
    }

    /// Makes the process of `command` tell the watcher its ID before it executes the program. If `run` did that after
    /// the spawn, it could be killed in between.
    #[expect(unsafe_code, reason = "only pre_exec runs between fork and exec")]
    pub(super) fn watch(&self, command: &mut Command, group: Group) -> io::Result<()> {
        let pipe = self.pipe.try_clone()?;
        let announce = move || {
            let pid = rustix::process::getpid().as_raw_nonzero().get();
            rustix::io::write(&pipe, &group.target(pid).to_ne_bytes())?;
            Ok(())
        };
        // SAFETY: the closure allocates nothing, and calls only getpid and write, which are async-signal-safe.
        unsafe { command.pre_exec(announce) };
        Ok(())
    }

    /// Tells the watcher that the command has ended, because another process may now get its ID.
    pub(super) fn forget_command(&self) {
        drop((&self.pipe).write_all(&0_i32.to_ne_bytes()));
    }

    /// Lets the watcher end, and waits for that.
    pub(super) fn finish(mut self) {
        drop(self.pipe);
        drop(self.process.wait());
    }
}
