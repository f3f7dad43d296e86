//! Copies the data into local volumes that start as a copy of another volume, one volume at a time. Reports the outcome
//! in the annotations of the new PersistentVolume.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use corten_api::rules::storage::local::{self, COPIED_AT, COPY_ERROR};
use corten_api::rules::storage::volume;
use corten_client::cache::Cache;
use corten_client::options::Patch;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;
use tokio::time::Instant;

use super::{BATCH, CHECK, Driver};
use crate::fs_calls;
use crate::volumes::csi::Storage;

/// A failed copy of a volume is retried only after this many times its duration. That limits the share of time for
/// which the source may be frozen.
const BACKOFF_FACTOR: u32 = 20;

pub(super) async fn keep(storage: Arc<Storage>, driver: Driver, volumes: Cache<PersistentVolume>) {
    let pool = driver.pool.clone();
    // A pool whose file system does not answer is not touched, and nothing is copied there.
    while fs_calls::probe(&pool.dir).await.is_err() {
        tokio::time::sleep(CHECK).await;
    }
    let thaw = move || pool.thaw_all();
    drop(fs_calls::run("thaw the local volumes", &driver.pool.dir, thaw).await);
    volumes.wait_synced().await;
    let mut backoff = HashMap::new();
    loop {
        let revision = volumes.revision();
        backoff.retain(|_, until| Instant::now() < *until);
        for waiting in volumes.list().iter().filter(|it| local::awaits_copy(it)) {
            if backoff.contains_key(volume::name(waiting)) {
                continue;
            }
            let began = Instant::now();
            let filled = fill(&driver, waiting, volumes.clone()).await;
            if filled.is_err() {
                backoff.insert(
                    volume::name(waiting).to_owned(),
                    began + began.elapsed() * BACKOFF_FACTOR,
                );
            }
            let annotations = match filled {
                Ok(at) => json!({COPIED_AT: at, COPY_ERROR: null}),
                // `Aborted` means that another operation, such as a mount or a measurement, held a volume's lock. The
                // copy is retried later.
                Err(status) if status.code() == tonic::Code::Aborted => continue,
                Err(status) if local::copy_error(waiting) == Some(status.message()) => continue,
                Err(status) => json!({COPY_ERROR: status.message()}),
            };
            let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
            if let Err(error) = storage
                .client
                .patch::<PersistentVolume>("", volume::name(waiting), &patch)
                .await
            {
                tracing::warn!(volume = volume::name(waiting), %error, "cannot report on a copy");
            }
        }
        tokio::time::sleep(BATCH).await;
        volumes
            .wait_until(CHECK, |it| it.revision() != revision)
            .await;
    }
}

/// Fills the `waiting` volume with a copy of its source volume. Returns the time at which the copy was taken.
async fn fill(
    driver: &Driver,
    waiting: &PersistentVolume,
    volumes: Cache<PersistentVolume>,
) -> tonic::Result<Timestamp> {
    let name = volume::name(waiting).to_owned();
    let csi = volume::csi(waiting).cloned().unwrap_or_default();
    let bytes = volume::capacity(waiting).unsigned_abs();
    let is_block = volume::is_block(waiting);
    let pool = local::reservation(waiting)
        .map(|it| it.0.to_owned())
        .unwrap_or_default();
    let source = driver.lock(local::source_of(waiting).unwrap_or_default())?;
    let filled = driver.on_volume(&csi.volume_handle, move |target| {
        target.check_pool(&pool)?;
        target.check_not_deleted()?;
        target.create_from(
            source.volume(),
            bytes,
            is_block,
            local::is_thin(csi.volume_attributes.as_ref()),
            &|| {
                volumes
                    .get("", &name)
                    .is_some_and(|it| local::awaits_copy(&it))
            },
        )?;
        Timestamp::try_from(target.state("created").metadata()?.modified()?)
            .map_err(io::Error::other)
    });
    Ok(filled.await?.into_inner())
}
