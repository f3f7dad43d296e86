//! `corten reset` on a machine that does not hold the identity on its disk, such as a copy of a host.
//!
//! Invariant: the store member, the Node and the pods of that identity are left alone.

use anyhow::{Context, Result, ensure};
use corten_node_agent::network::cni;

use super::{NOTHING_DELETED, keep_keys};
use crate::host::config::{Installation, Stage};
use crate::host::identity::{self, Refusal};
use crate::host::remove_path;
use crate::host::steps::{Progress, retry};
use crate::install::member::REMOVE_TIMEOUT;

/// Prepares the reset of a machine that does not hold the identity on its disk, so that the reset stays on this
/// machine. Without `force`, it fails unless a server's cluster is seen to work without this disk.
pub(super) async fn discard(
    installation: &Installation,
    refusal: &Refusal,
    force: bool,
    progress: Progress<'_>,
) -> Result<()> {
    let host = &installation.host;
    if let Refusal::Edited { .. } = refusal {
        ensure!(force, "{NOTHING_DELETED}: {refusal}");
    }
    // A node agent that still runs here must not report the pods as stopped. An error is ignored, because the units may
    // already have been removed, and the later steps stop whatever is left.
    let _ = identity::halt(installation).await;
    if force {
        if installation.pki().path("ca.key").exists() {
            keep_keys(installation, progress)?;
        }
    } else if installation.is_server() && host.stage != Stage::Leaving {
        // Renew the certificates of an old copy. If that fails, those that it has may still be good.
        let _ = crate::host::certificates::issue(installation);
        let members = retry(REMOVE_TIMEOUT, async || {
            installation.store().members().await
        })
        .await;
        members
            .context("this disk is from another machine, but may be all that is left of its cluster; to run it here, see `corten host take-over`")
            .context(NOTHING_DELETED)?;
    }
    // CNI plugins may keep the pods' addresses in the cluster, where the original's pods still use them.
    remove_path(
        &installation
            .layout
            .data_dir()
            .join("node")
            .join(cni::STATE_DIR),
    )?;
    let name = &host.name;
    let removal = if installation.is_server() {
        format!("corten member remove {name}")
    } else {
        format!("kubectl delete node {name}")
    };
    progress(
        "cluster",
        &format!(
            "left as it is, because this machine is not {name}. If {name} is gone for good, run `{removal}` on a server"
        ),
    );
    Ok(())
}
