//! Reports the files in the pool of local volumes that no PersistentVolume names, which can happen after a restore of
//! the store. Deletes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::storage::volume;
use corten_client::cache::Cache;
use k8s_openapi::api::core::v1::PersistentVolume;
use tokio::time::Instant;

use super::loop_device::LoopDevice;
use super::pool::{Pool, Volume};
use super::{CHECK, read_pool};
use crate::volumes::csi::Storage;

/// How often the event about orphaned volume files is repeated. Events expire after an hour.
const REPORT_AGAIN: Duration = Duration::from_secs(1_800);
/// The maximum number of file names in the event about orphaned volume files. An event's message has at most 1 KiB.
const NAMES_MAX: usize = 10;

pub(super) async fn keep(storage: Arc<Storage>, pool: Pool, volumes: Cache<PersistentVolume>) {
    volumes.wait_synced().await;
    let mut unknown_before = BTreeSet::new();
    let mut reported = (Vec::new(), Instant::now());
    loop {
        tokio::time::sleep(CHECK).await;
        let unknown = match unknown_files(pool.clone(), volumes.list()).await {
            Ok(unknown) => unknown,
            Err(error) => {
                tracing::debug!(%error, "cannot compare the pool with its volumes");
                continue;
            }
        };
        // The PersistentVolume cache may lag behind a new file, so a file is reported only if it is unknown in two
        // consecutive checks.
        let names: Vec<String> = unknown.intersection(&unknown_before).cloned().collect();
        unknown_before = unknown;
        if names == reported.0 && reported.1.elapsed() < REPORT_AGAIN {
            continue;
        }
        if !names.is_empty() {
            let dir = pool.dir.display();
            tracing::warn!(%dir, ?names, "keeping volume files that no PersistentVolume names");
            let first: Vec<String> = names.iter().take(NAMES_MAX).cloned().collect();
            let message = format!(
                "{} file(s) in {dir} belong to no PersistentVolume and are kept: {}",
                names.len(),
                first.join(", ")
            );
            storage
                .api
                .warn_of_node(&storage.node, "OrphanedVolumeFiles", &message);
        }
        reported = (names, Instant::now());
    }
}

async fn unknown_files(
    pool: Pool,
    volumes: Vec<Arc<PersistentVolume>>,
) -> std::io::Result<BTreeSet<String>> {
    let dir = pool.dir.clone();
    read_pool(&dir, move || {
        let mut files = pool.files()?;
        for source in volumes.iter().filter_map(|it| volume::csi(it)) {
            files.remove(&source.volume_handle);
        }
        // A file that is attached to a loop device is not reported. A hand-written PersistentVolume lacks the label by
        // which this node finds its volumes, but a pod may be using it.
        files.retain(|name, _| {
            let pool = pool.clone();
            let name = name.clone();
            !matches!(
                LoopDevice::find(&Volume { pool, name }.image()),
                Ok(Some(_))
            )
        });
        Ok(files.into_values().collect())
    })
    .await
}
