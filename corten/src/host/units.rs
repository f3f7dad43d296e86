//! The processes of a host and the interface that starts and stops them, with or without systemd.
//!
//! Invariant: stopping a unit changes no membership and stops no container.

mod children;
mod systemd;

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use async_trait::async_trait;

use super::config::{Installation, Manager, Stage};
use crate::cluster::roles::Role;

pub use children::Children;
pub(crate) use systemd::Systemd;

/// Time between two starts of a unit that keeps exiting.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// The time that a role or the host daemon has to exit after SIGTERM.
///
/// Beyond this limit, the process gets SIGKILL.
///
/// This is longer than the API server's shutdown delay and drain together.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// A long-running process of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unit {
    /// The host daemon.
    Host,
    /// One of the cluster's roles, such as the API server or the node agent.
    Role(Role),
}

impl Unit {
    /// The unit's name: `host` for the host daemon, and otherwise the name of the role.
    pub fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Role(role) => role.name(),
        }
    }

    /// The arguments after `corten host` that run this unit.
    fn arguments(self) -> Vec<&'static str> {
        match self {
            Self::Host => Vec::new(),
            Self::Role(role) => vec!["exec", role.name()],
        }
    }
}

impl From<Role> for Unit {
    fn from(role: Role) -> Self {
        Self::Role(role)
    }
}

impl FromStr for Unit {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        let mut all = Role::ALL.map(Self::Role).into_iter().chain([Self::Host]);
        all.find(|unit| unit.name() == name).with_context(|| {
            format!(
                "expected one of host, {}",
                Role::ALL.map(Role::name).join(", ")
            )
        })
    }
}

/// Starts and stops units, from any process of the host. No method waits for readiness.
#[async_trait]
pub trait Units: Send + Sync {
    /// Starts the unit from the release that its link points to, unless it is already running. A role that exits is
    /// started again.
    async fn start(&self, unit: Unit) -> Result<()>;
    /// Stops the unit and waits for its exit. It stays stopped until `start` or a reboot.
    async fn stop(&self, unit: Unit) -> Result<()>;
    /// Stops a role and starts it again from the release that its link points to. For the host daemon, the call returns
    /// at once, and the roles keep running.
    async fn restart(&self, unit: Unit) -> Result<()>;
    /// The process ID of the unit while it runs.
    async fn pid(&self, unit: Unit) -> Result<Option<i32>>;
}

/// Registers the calling process as `unit` when that process starts. Fails if a `corten join` or `corten reset` was
/// interrupted, or if the unit is already running.
pub(crate) fn register(installation: &Installation, unit: Unit) -> Result<()> {
    if installation.layout.swap_marker().exists() {
        bail!("`corten restore`, or a `corten join` after it, was interrupted; run it again");
    }
    match (installation.host.stage, installation.host.manager) {
        (Stage::Enrolling, _) => bail!("`corten join` was interrupted; run it again"),
        (Stage::Leaving, _) => bail!("`corten reset` was interrupted; run it again"),
        (_, Manager::Children) => Children::new(&installation.layout).register(unit),
        (_, Manager::Systemd) => Ok(()),
    }
}
