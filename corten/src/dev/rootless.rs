//! `corten up --rootless`: the cluster of `corten up` in namespaces that an ordinary user owns (docs/decisions/0069).
//!
//! ```text
//! launcher        the host's network, mounts and PIDs; binds the published ports
//! └─ init         PID 1 of the node's namespaces
//!    ├─ pasta     the host's network; carries the node's outgoing traffic
//!    └─ node      all roles, and the relay for the published ports
//!       └─ ...    supervisors, containers and the ingress
//! ```
//!
//! Invariant: everything but the launcher is in one PID namespace, so the kernel removes every process, mount and link
//! of the cluster when `init` ends.

pub mod cgroup;
pub mod launcher;
pub mod ports;
pub mod trial;
pub mod user;

mod init;
mod mounts;
mod node;
mod pasta;

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use corten_base::telemetry::TelemetryConfig;
use serde::{Deserialize, Serialize};

use crate::host::Paths;

/// The environment variable through which each process of a rootless cluster gets the [`Plan`], as JSON.
const PLAN_VARIABLE: &str = "CORTEN_ROOTLESS_PLAN";
/// The directories with programs such as `nft`, which an ordinary user's `PATH` often lacks.
const ADMINISTRATORS_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin";

/// The flags of `corten up` that only a rootless cluster has.
#[derive(Clone, Debug, clap::Args, Serialize, Deserialize)]
pub struct Flags {
    /// The port on this machine's 127.0.0.1 at which a rootless cluster's API answers.
    #[arg(long, value_name = "PORT", requires = "rootless", default_value_t = crate::cluster::ports::API)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub api_port: u16,
    /// The address of this machine at which a rootless cluster's node ports, host ports and ingress answer.
    #[arg(
        long,
        value_name = "IP",
        requires = "rootless",
        default_value = "127.0.0.1"
    )]
    pub publish_address: IpAddr,
    /// A TCP port on this machine's 127.0.0.1 that a rootless node can reach, as for a registry; may be repeated.
    #[arg(long = "loopback-port", value_name = "PORT", requires = "rootless")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub loopback_ports: Vec<u16>,
}

/// What the processes of a rootless cluster are started with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The user's directories, as absolute paths. The node sees them at the same paths.
    pub paths: Paths,
    /// The ports and addresses that the user has chosen.
    pub flags: Flags,
    /// The OCI runtime. It is chosen outside the user namespace, where the owners of the host's files are still known.
    pub runtime: PathBuf,
}

/// The processes of a rootless cluster and of its check, each of which runs as `corten rootless-stage STAGE`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Stage {
    /// Enters the user namespace, starts `init`, and binds ports for the node.
    Launcher,
    /// Creates the node's other namespaces, and reaps its processes.
    Init,
    /// Runs the roles.
    Node,
    /// Prints the controllers of the cgroup that this process is in.
    Controllers,
    /// Tries to enter a user namespace, and starts `trial-init` in it.
    Trial,
    /// Tries what `init` and the node need from the kernel.
    TrialInit,
}

impl Stage {
    /// Runs this stage. The process must not have started any thread yet.
    pub fn run(self, telemetry: &TelemetryConfig) -> Result<()> {
        match self {
            Self::Launcher => launcher::run(&Plan::inherited()?),
            Self::Init => init::run(&Plan::inherited()?),
            Self::Node => node::run(&Plan::inherited()?, telemetry),
            Self::Controllers => cgroup::print_controllers(),
            Self::Trial => trial::run_outside(),
            Self::TrialInit => trial::run_inside(),
        }
    }

    /// The command that runs this stage with the running executable.
    fn command(self) -> Result<Command> {
        let program = std::env::current_exe().context("cannot tell where this program is")?;
        let name = clap::ValueEnum::to_possible_value(&self).context("a stage without a name")?;
        let mut command = Command::new(program);
        command
            .args(["rootless-stage", name.get_name()])
            .env("PATH", search_path());
        Ok(command)
    }
}

impl Plan {
    /// The plan that the rootless cluster in `paths` was last started with.
    pub fn saved(paths: &Paths) -> Result<Self> {
        let file = paths.rootless_file();
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&file)?)?);
        read().with_context(|| format!("cannot use {}", file.display()))
    }

    /// The URL at which the host reaches the cluster's API.
    pub fn api_url(&self) -> String {
        crate::cluster::url("127.0.0.1", self.flags.api_port)
    }

    fn save(&self) -> Result<()> {
        let text = serde_json::to_string(self)?;
        Ok(corten_base::pki::write_private(
            &self.paths.rootless_file(),
            &text,
        )?)
    }

    fn inherited() -> Result<Self> {
        let text = std::env::var(PLAN_VARIABLE).context("run `corten up --rootless` instead")?;
        Ok(serde_json::from_str(&text)?)
    }
}

/// The `PATH` of a rootless cluster: the user's, and the directories of the administrator's programs.
fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    if !path.to_string_lossy().ends_with(ADMINISTRATORS_PATH) {
        path.push(":");
        path.push(ADMINISTRATORS_PATH);
    }
    path
}

/// Finds a program as a rootless cluster would.
pub fn find_program(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&search_path())
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

/// The OCI runtime for a rootless cluster: the node agent's default, which may also be outside the user's `PATH`.
pub fn find_runtime() -> Option<PathBuf> {
    corten_node_agent::config::default_runtime().or_else(|| find_program("runc"))
}

/// Creates a directory and its parents, which only the user may enter, because containers' files with the set-user-ID
/// bit end up below them. A directory that exists keeps its permissions.
fn make_private_dir(dir: &Path) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    let mut builder = std::fs::DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(dir);
    made.with_context(|| format!("cannot create {}", dir.display()))
}
