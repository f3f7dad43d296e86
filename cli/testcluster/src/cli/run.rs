//! `corten test run`: runs a command with a cluster of its own.
//!
//! The cluster is in another session than the command, so that it still answers while the command cleans up after Ctrl-C.
//!
//! Invariant: however `run` ends, no process or file of its cluster or of that cluster's forks is left.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::{Context, Result};

use super::signals::{self, Group};
use super::watcher::Watcher;
use super::{NewCluster, save};
use crate::cluster::{Destination, Directory};

/// The exit code with which a POSIX shell reports a command that it cannot execute.
const NOT_EXECUTABLE: u8 = 126;
/// The exit code with which a POSIX shell reports a command that it cannot find.
const NOT_FOUND: u8 = 127;
/// What a shell adds to the number of the signal that has ended a command.
const SIGNALLED: i32 = 128;

/// The arguments of `run`.
#[derive(Debug, clap::Args)]
pub(super) struct Run {
    #[command(flatten)]
    cluster: NewCluster,
    /// If the command succeeds, write the cluster's state to this file. It holds private keys and Secrets.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

impl Run {
    /// Runs the command, and returns the exit code for this process.
    pub(super) fn run(self) -> Result<ExitCode> {
        let destination = self.save.as_deref().map(Destination::new).transpose()?;
        let launch = self.cluster.launch()?;
        let directory = &launch.directory;
        let watcher = Watcher::start(directory)?;
        let outcome = launch.start().and_then(|mut cluster| {
            let outcome = execute(&self.command, directory, &watcher, destination.as_ref());
            // The watcher would stop the clusters too, but its errors go to /dev/null.
            directory.stop_with_forks()?;
            cluster.wait()?;
            outcome
        });
        watcher.finish();
        let ending = outcome?;
        if ending.is_interrupted {
            signals::end_by_interrupt();
        }
        Ok(ExitCode::from(ending.code))
    }
}

/// How the command of a run has ended.
struct Ending {
    /// The exit code as a shell would report it.
    code: u8,
    /// Whether SIGINT has ended the command.
    is_interrupted: bool,
}

/// Runs the command `words` against the ready cluster in `directory`.
fn execute(
    words: &[OsString],
    directory: &Directory,
    watcher: &Watcher,
    destination: Option<&Destination>,
) -> Result<Ending> {
    let (program, arguments) = words.split_first().context("no command is given")?;
    let mut command = Command::new(program);
    command.args(arguments);
    crate::client::point_at(
        &mut command,
        &directory.kubeconfig(),
        &directory.client_cache(),
    );
    let group = Group::choose();
    watcher.watch(&mut command, group)?;
    let ended = signals::supervise(command, group);
    watcher.forget_command();
    let status = match ended {
        Ok(status) => status,
        Err(error) => {
            eprintln!("corten test: cannot run {}: {error}", program.display());
            let code = match error.kind() {
                ErrorKind::NotFound => NOT_FOUND,
                _ => NOT_EXECUTABLE,
            };
            return Ok(Ending {
                code,
                is_interrupted: false,
            });
        }
    };
    // A cluster that was stopped on purpose has no directory any more.
    if directory.exists() && directory.process().is_none() {
        let log = directory.end_of_log();
        anyhow::bail!("the cluster has ended while the command was running{log}");
    }
    if let Some(destination) = destination.filter(|_| status.success()) {
        save(directory, destination)?;
    }
    Ok(Ending {
        code: exit_code(status),
        is_interrupted: status.signal() == Some(libc::SIGINT),
    })
}

fn exit_code(status: ExitStatus) -> u8 {
    let code = status
        .code()
        .or(status.signal().map(|number| SIGNALLED + number));
    code.and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX)
}
