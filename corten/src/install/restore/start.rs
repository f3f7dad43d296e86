//! Starts a server on its restored store, removes what the backup says about the servers that are gone, and tells the
//! operator what is left to do.
//!
//! Invariant: the host daemon starts only after the cluster's configuration is settled, so it never follows the change
//! of the configuration or the upgrade that was in progress when the backup was taken.

use std::time::Instant;

use anyhow::{Context, Result};
use corten_client::Client;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;

use super::Options;
use super::swap::Journal;
use crate::cluster::identities::SUPER_ADMIN;
use crate::cluster::roles::Role;
use crate::configuration;
use crate::host::certificates;
use crate::host::config::{Installation, Stage};
use crate::host::seed::NAMESPACE;
use crate::host::steps::{Progress, STEP_TIMEOUT, delete, retry};
use crate::install;
use crate::upgrade::objects::Record;

/// The Leases of the leaders that a cluster needs before a new Node can become Ready.
const LEADER_LEASES: [&str; 3] = ["kube-controller-manager", "kube-scheduler", "corten-vip"];

/// Starts all units, and returns when this host's Node is Ready. `begin` is the start of the command.
pub(super) async fn run(
    options: &Options,
    journal: &Journal,
    begin: Instant,
    progress: Progress<'_>,
) -> Result<()> {
    let mut installation = Installation::load(options.layout())?;
    certificates::issue(&installation)?;
    install::install_units(&installation).await?;
    for role in [Role::Store, Role::Apiserver] {
        install::start(&installation, role.into(), STEP_TIMEOUT).await?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    progress(
        "api",
        &format!("{} after {seconds:.1} s", installation.public_url()),
    );
    let client = Client::connect(&installation.client_config_as(SUPER_ADMIN))?
        .with_field_manager("corten-host");
    // A continued restore may have started leaders already, and those keep their Leases.
    if installation
        .units()
        .pid(Role::Controllers.into())
        .await?
        .is_none()
    {
        for name in LEADER_LEASES {
            // A Lease that cannot be deleted only delays the new leader until it expires.
            let _ = delete::<Lease>(&client, NAMESPACE, name).await;
        }
    }
    // The other roles start before the writes below, because an admission webhook is reachable only through them.
    for role in installation.roles() {
        installation.units().start((*role).into()).await?;
    }
    retry(STEP_TIMEOUT, async || {
        settle_configuration(&client, options, journal, &installation).await
    })
    .await
    .context("cannot restore the cluster's configuration")?;
    if retry(STEP_TIMEOUT, async || pause_upgrade(&client).await).await? {
        progress(
            "upgrade",
            "the backup has an unfinished one, now paused; see `corten upgrade status`",
        );
    }
    // A server of that name may have joined since this restore was interrupted.
    let members = retry(STEP_TIMEOUT, async || installation.store().members().await).await?;
    let is_gone = |name: &&String| members.iter().all(|member| member.name != **name);
    for name in journal.lost.iter().filter(is_gone) {
        retry(STEP_TIMEOUT, async || {
            delete::<Node>(&client, "", name).await
        })
        .await?;
    }
    if !journal.lost.is_empty() {
        let names = journal.lost.join(", ");
        progress(
            "lost",
            &format!("{names}: Nodes deleted; never start these servers with their old data"),
        );
    }
    install::finish(&mut installation, begin, progress).await?;
    for step in next_steps(&installation, journal) {
        progress("next", &step);
    }
    Ok(())
}

/// Puts the restored cluster's configuration in force, and drops a change that was in progress in the backup.
///
/// The restored store's own document wins, changed only by the operator's flags. The settings with which this host has
/// started may be older, or only the public part, and its daemon catches up. The host's settings become the document
/// only if the store has none, or if the host was a working server, whose settings are newer (decision 0066).
async fn settle_configuration(
    client: &Client,
    options: &Options,
    journal: &Journal,
    installation: &Installation,
) -> Result<()> {
    // A host in an earlier stage may have got its keys and settings from a restore that did not finish.
    let was_working_server = !journal.replaces_keys && journal.host.stage == Stage::Installed;
    let stored = if was_working_server {
        None
    } else {
        configuration::stored_document(client).await?
    };
    let mut document = stored.unwrap_or_else(|| installation.cluster.clone());
    options.apply_to(&mut document)?;
    configuration::replace(client, &document).await
}

/// Pauses the upgrade that the backup has recorded, unless it is finished. Returns whether there is such an upgrade.
async fn pause_upgrade(client: &Client) -> Result<bool> {
    let mut record = Record::load(client).await?;
    let status = record.status().ok().flatten();
    if status.is_none_or(|status| status.is_finished()) {
        return Ok(false);
    }
    record.set("paused", Some(true.to_string()));
    anyhow::ensure!(
        record.save(client).await?,
        "the upgrade's record has changed"
    );
    Ok(true)
}

fn next_steps(installation: &Installation, journal: &Journal) -> Vec<String> {
    let join = |kind: &str, host: &str| {
        format!("`corten token create {kind} | ssh {host} corten join --token-file -`")
    };
    let mut steps = Vec::new();
    if journal.workers > 0 {
        let by_hand = format!(
            "run {} for each within 5 minutes, or its pods are evicted",
            join("node", "WORKER")
        );
        steps.push(match installation.cluster.shared_names().next() {
            _ if journal.has_old_address => "workers reconnect by themselves; watch `kubectl get nodes`".to_owned(),
            Some(name) => format!("workers reconnect once {name} leads here; if they do not know that address, {by_hand}"),
            None => format!("workers do not know this server: {by_hand}"),
        });
    }
    for name in &journal.kept {
        steps.push(format!(
            "{} within 5 minutes, so that its pods stay",
            join("server", name)
        ));
    }
    if !journal.lost.is_empty() {
        steps.push(format!(
            "{} for each further server",
            join("server", "SERVER")
        ));
    }
    steps.push("`corten backup now`; revoke again the tokens and bindings that you deleted after the backup".to_owned());
    steps
}
