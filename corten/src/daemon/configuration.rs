//! Starts the host daemon's tasks for the cluster's configuration, and gives a cluster that has no document one.
//!
//! Invariant: a cluster of an older release gets its document only once its upgrade is final, because that release would
//! go back to reading `cluster.toml`.

use std::time::Duration;

use anyhow::Result;
use corten_base::tasks::{TaskKind, spawn};

use crate::configuration::{self, objects};
use crate::host::config::{Installation, Stage};
use crate::host::context::Context;
use crate::host::tick;
use crate::rollout::log_new_failure;
use crate::upgrade;

/// How often a server checks that the cluster has a configuration document.
const INTERVAL: Duration = Duration::from_secs(15);

pub(super) fn start(context: &Context) {
    let following = Box::pin(configuration::run(context.clone()));
    spawn("configuration", TaskKind::Critical, following);
    if context.installation.is_server() {
        let keeping = Box::pin(keep_document(context.clone()));
        spawn("configuration-document", TaskKind::Background, keeping);
    }
}

async fn keep_document(context: Context) {
    let mut last_failure = String::new();
    while tick(INTERVAL, &context.shutdown).await {
        let result = Box::pin(ensure_document(&context)).await;
        log_new_failure(&mut last_failure, result, "cannot store the configuration");
    }
}

/// Makes this server's settings the cluster's configuration, if the cluster has none.
async fn ensure_document(context: &Context) -> Result<()> {
    let installation = Installation::load(&context.installation.layout)?;
    let record = upgrade::objects::Record::load(&context.client).await?;
    let is_upgrading = record.status()?.is_some_and(|status| !status.is_finished());
    if installation.host.stage == Stage::Installed && !is_upgrading {
        objects::ensure_exists(&context.client, &installation.cluster).await?;
    }
    Ok(())
}
