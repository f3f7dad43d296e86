//! Puts new settings in force on this host. It saves them, restarts each unit that they affect, and goes back to the
//! earlier settings if a unit fails its health checks. Going back needs no API.
//!
//! Invariant: the journal is written before the settings are, so after a crash or a restart of the host daemon the step
//! goes on, and still knows the earlier settings.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use corten_api::rules::wireguard;
use corten_client::options::Patch;
use corten_client::{Client, ClientConfig};
use k8s_openapi::api::core::v1::Node;

use super::state::Outcome;
use crate::backup;
use crate::cluster::identities::NODE_CLIENT;
use crate::cluster::roles::Role;
use crate::cluster::{ports, url};
use crate::host::config::journal::{Journal, Stage};
use crate::host::config::{Applied, ClusterConfig, Installation};
use crate::host::health::{self, units::State};
use crate::host::layout::Layout;
use crate::host::release::installed;
use crate::host::steps::retry_in_task;
use crate::host::units::Unit;
use crate::host::{certificates, kubelet, render};
use crate::rollout::gates::{self, Containers, Criteria};
use crate::rollout::journal;

/// How long a unit must stay healthy after it was restarted with new settings.
const MIN_READY: Duration = Duration::from_secs(3);
/// How many times the host daemon may take up one step before the step counts as failed. Settings that make the daemon
/// exit would otherwise never be taken back.
const STARTS_MAX: u32 = 5;

impl Journal {
    fn path(layout: &Layout) -> PathBuf {
        layout.configuration_step_file()
    }

    /// Reads the journal of the host's latest step. Returns `None` if there was no step.
    pub(super) fn load(layout: &Layout) -> Result<Option<Self>> {
        journal::load(&Self::path(layout), |path| {
            format!("{path} is damaged: remove it")
        })
    }

    /// Plans the step with the ID `step`, which gives the host the settings `next`. Changes nothing on the host.
    pub(super) fn plan(
        installation: &Installation,
        step: &str,
        next: &ClusterConfig,
        ready_timeout: Duration,
    ) -> Result<Self> {
        let previous = Applied::load(&installation.layout)?.context("this host has no settings")?;
        let changed = Installation {
            cluster: next.clone(),
            ..installation.clone()
        };
        let mut units = Vec::new();
        for unit in installation.all_units() {
            let before = render::fingerprint_on_disk(installation, unit).ok();
            let is_affected = before != Some(render::fingerprint(&changed, unit)?);
            if is_affected || render::is_outdated(&changed, unit)? {
                units.push(unit.name().to_owned());
            }
        }
        Ok(Self {
            step: step.to_owned(),
            previous,
            next: Applied::new(next, true),
            units,
            ready_timeout,
            starts: 0,
            stage: Stage::Applying,
        })
    }

    /// Carries out the step, or what is left of it. The call does not return if the step restarts the host daemon. The
    /// new daemon then calls it again.
    pub(super) async fn run(mut self, layout: &Layout) -> Outcome {
        self.starts += 1;
        loop {
            let saved = journal::save(&Self::path(layout), &self);
            self.stage = match &self.stage {
                Stage::Applying => match saved {
                    Ok(()) => match Box::pin(self.apply(layout)).await {
                        Ok(()) => Stage::Finished { error: None },
                        Err(error) => Stage::Reverting {
                            error: format!("{error:#}"),
                        },
                    },
                    Err(error) => Stage::Reverting {
                        error: format!("{error:#}"),
                    },
                },
                // Go back even if the journal cannot be saved, so that a full disk keeps no wrong setting in force.
                Stage::Reverting { error } => {
                    tracing::warn!(error, "taking the new settings back");
                    let error = match Box::pin(self.revert(layout)).await {
                        Ok(()) => error.clone(),
                        Err(also) => format!("{error}; going back failed too: {also:#}"),
                    };
                    Stage::Finished { error: Some(error) }
                }
                Stage::Finished { error } => {
                    return Outcome {
                        step: self.step,
                        error: error.clone(),
                    };
                }
            };
        }
    }

    async fn apply(&self, layout: &Layout) -> Result<()> {
        if self.starts > STARTS_MAX {
            bail!("the host daemon keeps exiting; see `corten host logs host`");
        }
        let installation = put_in_force(layout, &self.next)?;
        for name in &self.units {
            tracing::info!(unit = name, "restarting with new settings");
            let restarted = Box::pin(self.restart(&installation, name.parse()?)).await;
            restarted.with_context(|| format!("{name} fails with the new settings"))?;
        }
        Ok(())
    }

    /// Restarts `unit` unless it already runs with the settings of `installation`, and checks its health.
    async fn restart(&self, installation: &Installation, unit: Unit) -> Result<()> {
        let criteria = self.criteria(installation, unit)?;
        let previous = self.previous.settings();
        let mut survivors = Containers::new();
        if !render::is_current(installation, unit)? {
            survivors = gates::before(installation, unit, criteria).await?;
            restart_and_wait(installation, unit, self.ready_timeout).await?;
        }
        // Another network plugin restarts every pod by design.
        if previous.networks.plugin != installation.cluster.networks.plugin {
            survivors.clear();
        }
        if let Err(error) = gates::after(installation, unit, criteria, &survivors).await {
            return Err(cause(installation, unit, error).await);
        }
        if previous.networks.encryption != installation.cluster.networks.encryption {
            Box::pin(check_encryption(installation, unit, self.ready_timeout)).await?;
        }
        let backup = &installation.cluster.backup;
        match unit {
            Unit::Role(Role::Apiserver) => check_node_access(installation).await,
            Unit::Host if installation.is_server() && backup.enabled => {
                check_backups(installation, &previous).await
            }
            _ => Ok(()),
        }
    }

    /// Puts the earlier settings back. The host daemon is restarted last, because the roles matter more.
    async fn revert(&self, layout: &Layout) -> Result<()> {
        let installation = put_in_force(layout, &self.previous)?;
        let units = self.units.iter().map(|name| name.parse::<Unit>());
        let mut units = units.collect::<Result<Vec<_>>>()?;
        units.sort_by_key(|unit| *unit == Unit::Host);
        let mut first_error = Ok(());
        for unit in units {
            let restarted = async {
                if render::is_outdated(&installation, unit)? {
                    restart_and_wait(&installation, unit, self.ready_timeout).await?;
                }
                let criteria = Criteria {
                    min_ready: Duration::ZERO,
                    ..self.criteria(&installation, unit)?
                };
                gates::after(&installation, unit, criteria, &Containers::new()).await
            };
            let restarted = Box::pin(restarted).await;
            first_error = first_error.and(restarted.context(unit.name()));
        }
        first_error
    }

    fn criteria(&self, installation: &Installation, unit: Unit) -> Result<Criteria> {
        Ok(Criteria {
            version: installed::active(&installation.layout, unit)?.parse()?,
            min_ready: MIN_READY,
            ready_timeout: self.ready_timeout,
        })
    }
}

/// Saves `settings`, and writes what follows from them without a restart. Returns the host with these settings.
fn put_in_force(layout: &Layout, settings: &Applied) -> Result<Installation> {
    settings.save(layout)?;
    let installation = Installation::load(layout)?;
    if installation.is_server() {
        certificates::issue(&installation)?;
    }
    if installation.host.has_kubelet {
        kubelet::write_files(&installation)?;
    }
    Ok(installation)
}

/// Restarts `unit`. For the host daemon, which is this process, the call returns only if the restart does not happen.
async fn restart_and_wait(installation: &Installation, unit: Unit, limit: Duration) -> Result<()> {
    installation.units().restart(unit).await?;
    if unit == Unit::Host {
        tokio::time::sleep(limit).await;
        bail!("the host daemon does not restart; see `corten host logs host`");
    }
    Ok(())
}

/// The error with which `unit` has last exited, or else the `error` of its health check.
async fn cause(installation: &Installation, unit: Unit, error: anyhow::Error) -> anyhow::Error {
    let statuses = Box::pin(health::units::all(installation)).await;
    let mut statuses = statuses.into_iter();
    let own = statuses.find(|status| status.unit == unit.name() && status.state == State::Failing);
    own.and_then(|status| status.error)
        .map_or(error, anyhow::Error::msg)
}

/// Checks that this host's API server still lets a node write its own Node. An `AuthorizationConfiguration` without the
/// Node authorizer would leave the API server healthy and lock all nodes out.
async fn check_node_access(installation: &Installation) -> Result<()> {
    let client = Client::connect(&ClientConfig {
        servers: vec![url(Ipv4Addr::LOCALHOST, ports::API)],
        servers_file: None,
        ..installation.client_config_as(NODE_CLIENT)
    })?;
    let nothing = Patch::Merge(serde_json::json!({}));
    let write = || async {
        match client
            .patch::<Node>("", &installation.host.name, &nothing)
            .await
        {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    };
    let written = retry_in_task(MIN_READY, write).await;
    written.context("nodes cannot use the API")
}

/// Checks that WireGuard works on this host and reaches a server, if `unit` runs the pod network and encrypts it. Until
/// then the node still routes in the clear, so taking the change back costs no connection.
async fn check_encryption(installation: &Installation, unit: Unit, limit: Duration) -> Result<()> {
    let runs_network = if installation.host.has_kubelet {
        Unit::Host
    } else {
        Role::NodeAgent.into()
    };
    if unit != runs_network
        || render::node_agent_config(installation)?
            .encryption
            .is_none()
    {
        return Ok(());
    }
    let client = installation.client()?;
    // The outer error is worth another attempt, and the inner one is not.
    let attempt = || async {
        let node: Node = client.get("", &installation.host.name).await?;
        match wireguard::state(&node) {
            Some((wireguard::State::Encrypted | wireguard::State::Starting, _)) => Ok(Ok(())),
            Some((wireguard::State::Failed, message)) => Ok(Err(anyhow!("{message}"))),
            Some((wireguard::State::Connecting, message)) => bail!("{message}"),
            _ => bail!("the Node does not show that WireGuard is set up"),
        }
    };
    retry_in_task(limit, attempt).await?
}

/// Takes a backup if the settings of backups, or the files that they name, differ from those in `previous`.
async fn check_backups(installation: &Installation, previous: &ClusterConfig) -> Result<()> {
    let next = &installation.cluster;
    if next.backup == previous.backup && next.files_of_backups() == previous.files_of_backups() {
        return Ok(());
    }
    let job = backup::server::job(installation)?;
    match backup::once(&job, &backup::Figures::default()).await {
        Err(error @ backup::Failure::NotMade(_)) => Err(error.into()),
        _ => Ok(()),
    }
}
