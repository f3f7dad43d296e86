//! Runs a host's units (the daemon and the roles) as systemd services named `corten-<unit>.service`.
//!
//! Invariant: no service requires another, so the cluster runs on while the host daemon is stopped.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use async_trait::async_trait;
use corten_base::pki::write_public;

use super::{RESTART_DELAY, STOP_TIMEOUT, Unit, Units};
use crate::cluster::roles::Role;
use crate::host::account::Account;
use crate::host::config::Installation;
use crate::host::layout::Layout;
use crate::host::remove_path;

const DIRECTORY: &str = "/etc/systemd/system";
/// The systemd service that stops all pods when the host shuts down. It is ordered to stop before the roles, the
/// network and the mounts.
const PODS: &str = "corten-pods.service";
/// The systemd slice, and so the cgroup, in which the control plane's services run.
const SLICE: &str = "corten.slice";
/// The file from which `systemd-sysusers` gives the IDs of the roles' users their names.
const USERS: &str = "/etc/sysusers.d/corten.conf";
/// What the services of the roles that have their own user may not do. The launcher starts as root inside this sandbox,
/// and needs the capabilities to hand files to that user and to become it. It then sets `no_new_privs` itself: systemd's
/// option for that could keep SELinux from changing the service's domain.
const SANDBOX: &str = "\
CapabilityBoundingSet=CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER CAP_SETGID CAP_SETPCAP CAP_SETUID CAP_SYS_NICE
LockPersonality=yes
MemoryDenyWriteExecute=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=full
ReadWritePaths=/etc/corten
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
";
/// The directories that `ProtectSystem=full` makes read-only.
const PROTECTED: [&str; 4] = ["/boot", "/efi", "/etc", "/usr"];

/// Starts and stops the units of a host as systemd services.
pub(crate) struct Systemd;

impl Systemd {
    /// Whether systemd is the init system, tested as `sd_booted(3)` does.
    pub(crate) fn is_running() -> bool {
        Path::new("/run/systemd/system").is_dir()
    }

    /// Writes and enables the services; starts no role.
    pub(crate) async fn install(installation: &Installation) -> Result<()> {
        let layout = &installation.layout;
        let all_units = installation.all_units();
        let units = all_units.as_slice();
        for &unit in units {
            write_public(&path(unit), &unit_file(installation, unit))?;
        }
        if let Err(error) = name_users(units).await {
            tracing::warn!("the users of the roles have only numbers: {error:#}");
        }
        // Give the control plane a CPU weight of 400 for each core. For comparison, all pods together have a weight of
        // 39 for each core, and the rest of the system has 100.
        let weight = (400 * std::thread::available_parallelism()?.get()).min(10_000);
        write_public(
            &Path::new(DIRECTORY).join(SLICE),
            &format!("[Unit]\nDescription=Corten control plane\n\n[Slice]\nCPUWeight={weight}\n"),
        )?;
        // A host without the node agent needs no service that stops pods, because an upstream kubelet stops its pods
        // itself.
        if !units.contains(&Role::NodeAgent.into()) {
            return systemctl(&["enable"], units).await.map(drop);
        }
        write_public(&Path::new(DIRECTORY).join(PODS), &pods_file(layout, units))?;
        systemctl(&["enable", PODS], units).await?;
        systemctl(&["start", "--no-block", PODS], &[])
            .await
            .map(drop)
    }

    /// Whether the installed systemd services were written by an older release that did not stop pods at shutdown, or
    /// had another sandbox.
    pub(crate) fn is_outdated() -> bool {
        let of_store = std::fs::read_to_string(path(Role::Store.into()));
        !Path::new(DIRECTORY).join(PODS).exists()
            || of_store.is_ok_and(|text| !text.contains(SANDBOX))
    }

    /// Whether the host is shutting down.
    pub(crate) async fn is_stopping() -> bool {
        systemctl(&["show", "--property=SystemState", "--value"], &[])
            .await
            .is_ok_and(|it| it.trim() == "stopping")
    }

    /// Stops, disables and removes those of the services that exist.
    pub(crate) async fn uninstall(units: &[Unit]) -> Result<()> {
        let names = [PODS.to_owned()]
            .into_iter()
            .chain(units.iter().rev().copied().map(service))
            .chain([SLICE.to_owned()]);
        for (path, name) in names
            .map(|it| (Path::new(DIRECTORY).join(&it), it))
            .filter(|it| it.0.exists())
        {
            systemctl(&["disable", "--now", "--no-reload", &name], &[]).await?;
            remove_path(&path)?;
        }
        remove_path(Path::new(USERS))?;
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
            // Do not wait for the restart of the host daemon, because the caller may be the daemon itself, which cannot
            // wait for its own exit.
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

/// The user of `unit`, if it does not run as root.
fn account(unit: Unit) -> Option<Account> {
    match unit {
        Unit::Role(role) => Account::of(role),
        Unit::Host => None,
    }
}

/// Enters the users of `units` into the host's user database, so that `ps` shows names and nobody else gets their IDs.
async fn name_users(units: &[Unit]) -> Result<()> {
    let accounts = units.iter().copied().filter_map(account);
    let line = |account: Account| format!("u {} {} Corten\n", account.name(), account.id);
    let text = String::from_iter(accounts.map(line));
    if !text.is_empty() {
        write_public(Path::new(USERS), &text)?;
        let mut command = tokio::process::Command::new("systemd-sysusers");
        command.arg(USERS);
        corten_base::command::run_within(command, "", SYSTEMCTL_TIMEOUT).await?;
    }
    Ok(())
}

fn service(unit: Unit) -> String {
    format!("corten-{}.service", unit.name())
}

fn path(unit: Unit) -> PathBuf {
    Path::new(DIRECTORY).join(service(unit))
}

/// The lines that confine the service of `unit`. Directories to which its settings already write stay writable: an upgrade
/// would otherwise break the role, and so would the rollback, because release 0.2 leaves the service as it finds it.
fn sandbox(installation: &Installation, unit: Unit) -> String {
    let Some(account) = account(unit) else {
        return String::new();
    };
    let mut text = SANDBOX.to_owned();
    for directory in account.written_directories(installation) {
        let is_protected = PROTECTED.iter().any(|top| directory.starts_with(top));
        if is_protected && !directory.starts_with(installation.layout.config_dir()) {
            // With the minus sign, systemd accepts that the directory is missing.
            let path = format!("-{}", directory.display()).replace('%', "%%");
            text.push_str(&format!("ReadWritePaths={path:?}\n"));
        }
    }
    text
}

fn unit_file(installation: &Installation, unit: Unit) -> String {
    let layout = &installation.layout;
    // The order of the services matters at shutdown: the API's clients must release their leases while the API server
    // and the store still run.
    let after = match unit {
        Unit::Role(Role::Store) => "",
        Unit::Role(Role::Apiserver) => " corten-store.service",
        _ => " corten-apiserver.service",
    };
    // For the node agent, systemd must kill only the main process. Containers have cgroups outside the service, but a
    // container's supervisor that is just starting is still inside it.
    let kill_mode = match unit {
        Unit::Role(Role::NodeAgent) => "process",
        // For the proxy, systemd must kill only the main process, because the ingress process that the proxy starts
        // must keep running when the proxy stops.
        Unit::Role(Role::Proxy) => "process",
        // The process that executes an upgrade step must outlive the host daemon, so that it can roll the daemon back
        // if the new release does not start.
        Unit::Host => "process",
        _ => "mixed",
    };
    // The node agent and the proxy stay out of the control plane's slice, because they unpack images and serve the
    // ingress, which is work done for pods.
    let slice = if matches!(unit, Unit::Role(Role::NodeAgent | Role::Proxy)) {
        "system.slice"
    } else {
        SLICE
    };
    format!(
        "# Written by corten init or join. Change it with `systemctl edit`.
[Unit]
Description=Corten {name}
Wants=network-online.target
After=network-online.target time-sync.target{after}
RequiresMountsFor={data} /var/lib/kubelet /var/log {launcher}
StartLimitIntervalSec=0

[Service]
Type=exec
Slice={slice}
ExecStart={launcher} host {arguments}
SyslogIdentifier=corten-{name}
Restart=always
RestartSec={restart}
TimeoutStopSec={stop}
KillMode={kill_mode}
LimitNOFILE=1048576
TasksMax=infinity
OOMScoreAdjust=-999
OOMPolicy=continue
{sandbox}
[Install]
WantedBy=multi-user.target
",
        name = unit.name(),
        sandbox = sandbox(installation, unit),
        data = layout.data_dir().join("store").display(),
        launcher = layout.launcher(unit).display(),
        arguments = unit.arguments().join(" "),
        restart = RESTART_DELAY.as_secs(),
        stop = STOP_TIMEOUT.as_secs(),
    )
}

/// The text of the systemd service that stops all pods at shutdown. Its stop command enforces a shorter time limit than
/// `TimeoutStopSec`, derived from the node agent's settings.
fn pods_file(layout: &Layout, units: &[Unit]) -> String {
    let after: Vec<String> = units.iter().copied().map(service).collect();
    format!(
        "# Written by corten init or join.
[Unit]
Description=Corten pods, which stop first at a shutdown
After=network-online.target remote-fs.target iscsid.service {}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop={} host stop-pods --at-shutdown
TimeoutStopSec=15min

[Install]
WantedBy=multi-user.target
",
        after.join(" "),
        layout.launcher(Role::NodeAgent.into()).display(),
    )
}

/// The time limit for one `systemctl` call. Longer than systemd lets any of Corten's services take to stop.
const SYSTEMCTL_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(20);

async fn systemctl(arguments: &[&str], units: &[Unit]) -> Result<String> {
    let mut command = tokio::process::Command::new("systemctl");
    command
        .args(arguments)
        .args(units.iter().copied().map(service));
    let output = corten_base::command::run_within(command, "", SYSTEMCTL_TIMEOUT).await;
    output.with_context(|| format!("systemctl {}", arguments.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sandbox_leaves_a_role_the_directory_that_its_settings_write_to() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::example(root.path());
        let overrides = installation.layout.role_overrides(Role::Store);
        write_public(&overrides, "data-dir = '/usr/local/store'").unwrap();
        let line = "ReadWritePaths=\"-/usr/local/store\"\n";
        assert!(unit_file(&installation, Role::Store.into()).contains(line));
        assert_eq!(sandbox(&installation, Role::Apiserver.into()), SANDBOX);
    }
}
