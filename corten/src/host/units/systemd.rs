//! Units as systemd services, `corten-<unit>.service`.
//!
//! Invariant: no service requires another, so the cluster runs on while the host daemon is stopped.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use corten_base::pki::write_public;

use super::{RESTART_DELAY, STOP_TIMEOUT, Unit, Units};
use crate::cluster::roles::Role;
use crate::host::layout::Layout;
use crate::host::remove_path;

/// The units of a host with systemd.
pub(crate) struct Systemd;

impl Systemd {
    /// Whether systemd is the init system, tested as `sd_booted(3)` does.
    pub(crate) fn is_running() -> bool {
        Path::new("/run/systemd/system").is_dir()
    }

    /// Writes and enables the services; starts none.
    pub(crate) async fn install(layout: &Layout, units: &[Unit]) -> Result<()> {
        for &unit in units {
            write_public(&path(unit), &unit_file(layout, unit))?;
        }
        systemctl(&["enable"], units).await.map(drop)
    }

    /// Stops, disables and removes those of the services that exist.
    pub(crate) async fn uninstall(units: &[Unit]) -> Result<()> {
        for &unit in units.iter().rev().filter(|unit| path(**unit).exists()) {
            systemctl(&["disable", "--now"], &[unit]).await?;
            remove_path(&path(unit))?;
        }
        systemctl(&["daemon-reload"], &[]).await.map(drop)
    }
}

#[async_trait]
impl Units for Systemd {
    async fn start(&self, unit: Unit) -> Result<()> {
        systemctl(&["start"], &[unit]).await.map(drop)
    }

    async fn stop(&self, unit: Unit) -> Result<()> {
        systemctl(&["stop"], &[unit]).await.map(drop)
    }

    async fn restart(&self, unit: Unit) -> Result<()> {
        let arguments: &[&str] = match unit {
            // The daemon restarts itself, and cannot wait for its own exit.
            Unit::Host => &["restart", "--no-block"],
            Unit::Role(_) => &["restart"],
        };
        systemctl(arguments, &[unit]).await.map(drop)
    }

    async fn pid(&self, unit: Unit) -> Result<Option<i32>> {
        let text = systemctl(&["show", "--property=MainPID", "--value"], &[unit]).await?;
        Ok(Some(text.trim().parse()?).filter(|pid| *pid != 0))
    }
}

fn service(unit: Unit) -> String {
    format!("corten-{}.service", unit.name())
}

fn path(unit: Unit) -> PathBuf {
    Path::new("/etc/systemd/system").join(service(unit))
}

fn unit_file(layout: &Layout, unit: Unit) -> String {
    // The order matters at shutdown: clients release their leases while the API server and the store still run.
    let after = match unit {
        Unit::Role(Role::Store) => "",
        Unit::Role(Role::Apiserver) => " corten-store.service",
        _ => " corten-apiserver.service",
    };
    // Containers have cgroups outside the service, but a supervisor that is just starting is still inside it.
    let kill_mode = match unit {
        Unit::Role(Role::NodeAgent) => "process",
        // The ingress process outlives the proxy.
        Unit::Role(Role::Proxy) => "process",
        // The executor of an upgrade step outlives the daemon, to put it back if it does not start.
        Unit::Host => "process",
        _ => "mixed",
    };
    format!(
        "# Written by corten init or join. Change it with `systemctl edit`.
[Unit]
Description=Corten {name}
Wants=network-online.target
After=network-online.target{after}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={launcher} host {arguments}
SyslogIdentifier=corten-{name}
Restart=always
RestartSec={restart}
TimeoutStopSec={stop}
KillMode={kill_mode}
LimitNOFILE=1048576
TasksMax=infinity
OOMScoreAdjust=-999

[Install]
WantedBy=multi-user.target
",
        name = unit.name(),
        launcher = layout.launcher(unit).display(),
        arguments = unit.arguments().join(" "),
        restart = RESTART_DELAY.as_secs(),
        stop = STOP_TIMEOUT.as_secs(),
    )
}

/// Not `corten_base::command`, whose time limit is shorter than a stop may take.
async fn systemctl(arguments: &[&str], units: &[Unit]) -> Result<String> {
    let mut command = tokio::process::Command::new("systemctl");
    command
        .args(arguments)
        .args(units.iter().copied().map(service));
    let output = command.output().await.context("cannot run systemctl")?;
    ensure!(
        output.status.success(),
        "systemctl {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
