//! Lets an old server join the cluster that was restored on another server, without a reset that would stop its pods.
//!
//! Invariant: a server gives up its store only for a server token that it has claimed, and the old store is set aside.

use anyhow::{Context, Result};

use super::swap::{self, Journal};
use crate::cluster::roles::Role;
use crate::cluster::{ports, url};
use crate::host::config::{Applied, Installation, Stage};
use crate::host::steps::Progress;
use crate::host::token::{JoinToken, keys};
use crate::host::{certificates, remove_path, render};

/// If `token` comes from a restored cluster and this server still has a store from before that restore, sets that
/// store aside and takes the cluster's keys and settings. `corten join` then adds the server like a new one. Does
/// nothing on any other server.
pub(in crate::install) async fn leave_old_store(
    installation: &mut Installation,
    token: &JoinToken,
    progress: Progress<'_>,
) -> Result<()> {
    let layout = installation.layout.clone();
    anyhow::ensure!(
        Journal::load(&layout)?.is_none(),
        "`corten restore` was interrupted on this host; run it again first"
    );
    let member: corten_store::Config = toml::from_str(&render::render(installation, Role::Store)?)?;
    let was_interrupted = layout.swap_marker().exists();
    if !was_interrupted && !has_other_store(installation, &member, token).await {
        return Ok(());
    }
    let keys = keys::claim(token, &layout).await.context(
        "this server's store is from before a restore; joining again needs a new server token",
    )?;
    swap::stop_units(installation, progress).await?;
    let aside = swap::aside_name();
    swap::set_store_aside(&member.data_dir, &aside, progress)?;
    swap::copy_keys_aside(&layout, &aside, progress)?;
    keys.save(installation)?;
    installation.cluster = keys.settings;
    Applied::new(&installation.cluster, true).save(&layout)?;
    installation.host.cluster_token = None;
    installation.host.generation = None;
    installation.advance(Stage::Starting)?;
    certificates::issue(installation)?;
    remove_path(&layout.servers_file())?;
    // Under a new ID, this server orphans the restored objects whose manifests it no longer has, and does not
    // prune them again.
    remove_path(&layout.manifests_id_file())?;
    Ok(remove_path(&layout.swap_marker())?)
}

/// Whether a server in `token` has a store with another cluster ID than the data of this host's `member`.
async fn has_other_store(
    installation: &Installation,
    member: &corten_store::Config,
    token: &JoinToken,
) -> bool {
    let Ok(Some((own_cluster, _))) = corten_store::stored_identity(&member.data_dir) else {
        return false;
    };
    let store = installation.store();
    let cluster_at = async |server: &String| {
        let server: http::Uri = server.parse().ok()?;
        let host = server.host()?.trim_matches(['[', ']']);
        let status = store.status(&url(host, ports::STORE_CLIENT)).await.ok()?;
        Some(status.header?.cluster_id)
    };
    let clusters = futures::future::join_all(token.servers.iter().map(cluster_at)).await;
    clusters
        .into_iter()
        .flatten()
        .any(|cluster| cluster != own_cluster)
}
