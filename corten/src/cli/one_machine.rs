//! `corten up` and `corten down`, for root and for an ordinary user.

use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use corten_api::rules::ip::PerFamily;
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use nix::unistd::Uid;

use super::telemetry_env;
use crate::cluster::NetworkFlags;
use crate::dev::rootless::cgroup::Delegation;
use crate::dev::rootless::{self, launcher};
use crate::dev::up;
use crate::host::{self, Paths, detach};
use crate::install::check::{self, Finding};

/// How long `corten up --detach` waits for the cluster to become ready, including key generation and node registration.
const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// The flags of `corten up`.
#[derive(Debug, clap::Args)]
pub(super) struct Up {
    #[command(flatten)]
    paths: Paths,
    /// Run in the background, and return when the cluster is ready.
    #[arg(long)]
    detach: bool,
    /// IP address of this machine, or one per IP family; detected by default.
    #[arg(long, conflicts_with = "rootless")]
    node_ip: Option<PerFamily<IpAddr>>,
    #[command(flatten)]
    networks: NetworkFlags,
    /// Run as an ordinary user, in namespaces of that user. The default directories are then below the home directory.
    #[arg(long)]
    rootless: bool,
    #[command(flatten)]
    rootless_flags: rootless::Flags,
}

/// The flags of `corten down`.
#[derive(Debug, clap::Args)]
pub(super) struct Down {
    #[command(flatten)]
    paths: Paths,
    /// Leave containers and Services running; the next `up` takes them over. Not for a rootless cluster.
    #[arg(long)]
    keep_containers: bool,
    /// Also delete a rootless cluster's objects, images, volumes and keys.
    #[arg(long, conflicts_with = "keep_containers")]
    delete: bool,
}

impl Up {
    /// Whether the roles run in another process, so that [`Self::launch`] is to be called instead of [`Self::run`].
    pub(super) fn is_launched(&self) -> bool {
        self.detach || self.rootless
    }

    /// Runs the cluster in this process, until SIGTERM or SIGINT.
    pub(super) async fn run(self, telemetry: &TelemetryConfig) -> Result<()> {
        self.require_root()?;
        let _guard = corten_base::process::init(telemetry, "corten")?;
        if let Some(pid) = detach::running(&self.paths) {
            bail!("a cluster is running already (pid {pid})");
        }
        let shutdown = Shutdown::new();
        shutdown.on_signals()?;
        let settings = host::settings(&self.paths, self.node_ip, &self.networks)?;
        Box::pin(up::run(settings, &self.paths, shutdown)).await
    }

    /// Starts the cluster's process in the background, or replaces this process with a rootless cluster's launcher.
    pub(super) fn launch(self, telemetry: &TelemetryConfig) -> Result<()> {
        let paths = if self.rootless {
            ensure!(
                !Uid::effective().is_root(),
                "--rootless is for an ordinary user: as root, leave it out"
            );
            self.paths.of_user()?
        } else {
            self.require_root()?;
            self.paths.clone()
        };
        if let Some(pid) = running(&paths) {
            ensure!(self.detach, "a cluster is running already (pid {pid})");
            println!("the cluster is running already (pid {pid})");
            return Ok(());
        }
        let mut command = if self.rootless {
            let delegation = check_rootless(&paths, self.detach)?;
            launcher::prepare(&paths, &self.rootless_flags, &self.networks, &delegation)?
        } else {
            let _ = std::fs::remove_file(paths.ready_file()); // left by a process that was killed
            let mut command = Command::new(super::binary()?);
            command.args(std::env::args_os().skip(1).filter(|arg| arg != "--detach"));
            command
        };
        command.envs(telemetry_env(telemetry));
        if !self.detach {
            return Err(command.exec()).context("cannot start the launcher");
        }
        let pid = detach::spawn(command, &paths.log_file())?;
        let took = detach::wait_ready(&paths, pid, READY_TIMEOUT)?;
        println!("the cluster is ready after {took} ms (pid {pid})");
        println!("log:        {}", paths.log_file().display());
        println!("kubeconfig: {}", paths.kubeconfig().display());
        Ok(())
    }

    fn require_root(&self) -> Result<()> {
        ensure!(
            Uid::effective().is_root(),
            "this must be run as root: try it with sudo, or run `corten up --rootless`"
        );
        ensure!(
            !self.paths.is_rootless(),
            "{} has a rootless cluster, which only its user can start",
            self.paths.data_dir.display()
        );
        Ok(())
    }
}

impl Down {
    pub(super) fn run(self) -> Result<()> {
        let paths = self.paths.of_caller()?;
        let was_running = if paths.is_rootless() {
            ensure!(
                !self.keep_containers,
                "the containers of a rootless cluster cannot outlive it"
            );
            launcher::stop(&paths)?
        } else if !Uid::effective().is_root() && !paths.config_dir.exists() {
            // Neither this user nor root has a cluster. The clean-up of a CI job may come before its first `up`.
            println!("no cluster was running");
            return Ok(());
        } else {
            host::require_root().context("this user has no rootless cluster")?;
            ensure!(!self.delete, "--delete is only for a rootless cluster");
            paths.refuse_installed()?;
            detach::down(&paths, !self.keep_containers)?
        };
        if was_running {
            println!("the cluster has stopped");
        } else {
            println!("no cluster was running");
        }
        if self.delete {
            launcher::delete(&paths)?;
            println!("its state is deleted");
        }
        Ok(())
    }
}

/// The PID of the running `corten up` with these directories, rootless or not.
pub(super) fn running(paths: &Paths) -> Option<i32> {
    if paths.is_rootless() {
        launcher::running(paths)
    } else {
        detach::running(paths)
    }
}

/// Prints the warnings of `corten check`, and fails with its problems. Returns the cgroup that the cluster can have.
fn check_rootless(paths: &Paths, is_detached: bool) -> Result<Delegation> {
    let delegation = match Delegation::probe() {
        Delegation::Own(_) if is_detached => Delegation::Shared,
        other => other,
    };
    let mut problems = String::new();
    for finding in check::rootless::all(paths, &delegation)? {
        match finding {
            Finding::Problem(_) => problems.push_str(&format!("\n{finding}")),
            Finding::Warning(_) => eprintln!("{finding}"),
        }
    }
    ensure!(
        problems.is_empty(),
        "this host is not ready for a rootless cluster:{problems}"
    );
    Ok(delegation)
}
