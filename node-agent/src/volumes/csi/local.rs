//! The built-in CSI driver `local.corten.dev`, which keeps ext4 or raw block volumes in files and attaches them through
//! loop devices. The directory of these files is the node's pool. This file connects the driver to the API: it
//! publishes the pool's size and deletes reclaimed volumes.
//!
//! Invariant: data is deleted only for a Released PersistentVolume with the reclaim policy Delete. A volume file that
//! no PersistentVolume names, for example after a restore from backup, is kept and reported. A volume that has once
//! existed is never created again.

mod controller;
mod copy;
mod driver;
mod fill;
mod inventory;
mod loop_device;
mod pool;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::storage::local::{self, DRIVER, FINALIZER, NODE_LABEL, POOL, POOL_SIZE};
use corten_api::rules::storage::{format_size, volume};
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::cache::{Cache, CacheOptions};
use corten_client::options::{ListOptions, Patch};
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;

pub use driver::Driver;
pub use loop_device::detach_below;

use super::Storage;
use crate::config::Config;
use crate::fs_calls;
use crate::plugins::{self, Handler, Plugin};
use crate::traits::SetupError;

/// A key that the node agent adds to the CSI volume context when it mounts a local volume. Its value is the volume's
/// size in bytes. It appears on no API object.
pub(super) const SIZE: &str = "local.corten.dev/size";
/// How often the size of the pool of local volumes is measured, and failed deletions of volumes are retried.
const CHECK: Duration = Duration::from_secs(10);
/// Changes of local PersistentVolumes within this time are handled together.
const BATCH: Duration = Duration::from_millis(100);

pub(super) fn start(config: &Config, storage: &Arc<Storage>, stop: &Shutdown) -> io::Result<()> {
    // The pool keeps one percent more of the disk free than the eviction threshold, because volumes must not push the
    // node into disk pressure.
    let driver = Driver::new(
        DRIVER,
        &storage.node,
        &config.volume_dir,
        config.pressure_disk_percent + 1,
    );
    let socket = storage
        .layout
        .0
        .join("plugins")
        .join(DRIVER)
        .join("csi.sock");
    spawn_until(
        "local-driver",
        stop,
        driver.clone().serve(plugins::listen(&socket)?),
    );
    let plugin = Plugin {
        name: DRIVER.to_owned(),
        versions: vec!["1.0.0".to_owned()],
        channel: plugins::channel(&socket),
        socket,
    };
    let own = ListOptions::default().labels(&format!("{NODE_LABEL}={}", storage.node));
    let volumes = Cache::start(&storage.client, CacheOptions::all().select(own), stop);
    let storage = storage.clone();
    let inventory = inventory::keep(storage.clone(), driver.pool.clone(), volumes.clone());
    spawn_until(
        "local-copies",
        stop,
        Box::pin(fill::keep(storage.clone(), driver.clone(), volumes.clone())),
    );
    spawn_until("local-inventory", stop, inventory);
    spawn_until("local-volumes", stop, async move {
        match storage.drivers.register(&plugin).await {
            Ok(()) => follow(&storage, &driver, &volumes).await,
            Err(error) => tracing::error!(%error, "the driver for local volumes does not answer"),
        }
    });
    Ok(())
}

async fn follow(storage: &Storage, driver: &Driver, volumes: &Cache<PersistentVolume>) {
    volumes.wait_synced().await;
    let mut published = Ok((String::new(), 0_i64));
    loop {
        let revision = volumes.revision();
        let list = volumes.list();
        let deleted = list
            .iter()
            .filter(|it| it.metadata.deletion_timestamp.is_some());
        let due = {
            let is_being_copied = local::being_copied(&list);
            Vec::from_iter(deleted.filter(|it| !is_being_copied(it)))
        };
        for volume in due {
            if let Err(error) = reclaim(storage, driver, volume).await {
                tracing::warn!(
                    volume = volume::name(volume),
                    %error,
                    "the volume is not deleted yet"
                );
            }
        }
        let pool = driver.pool.clone();
        let measure = move || -> io::Result<_> {
            // A rootless node has no loop devices, but still offers volumes with the layout `directory`.
            if !crate::supervisor::user_namespace::is_entered() {
                loop_device::check_support()?;
            }
            let reserved = list
                .iter()
                .filter(|it| local::reservation(it).is_some_and(|(_, bytes)| bytes > 0));
            let handles = reserved.filter_map(|it| Some(volume::csi(it)?.volume_handle.as_str()));
            Ok((pool.id()?, pool.size(handles)?))
        };
        let measured = read_pool(&driver.pool.dir, measure).await;
        let measured = measured.map_err(|error| error.to_string());
        let changed = match (&published, &measured) {
            // The pool's size is published again only if it changed by more than 0.5%, because logs and images change
            // the free space all the time.
            (Ok(old), Ok(new)) => old.0 != new.0 || (old.1 - new.1).abs() > old.1 / 200,
            (old, new) => old != new,
        };
        if changed {
            // After an error an empty size is published, which tells the control plane that this node offers no local
            // volumes.
            let (id, size) = measured
                .clone()
                .map(|(id, size)| (id, format_size(size)))
                .inspect_err(|error| tracing::warn!(error, "this node offers no local volumes"))
                .unwrap_or_default();
            storage
                .drivers
                .set_pool([(POOL.to_owned(), id), (POOL_SIZE.to_owned(), size)].into());
            published = measured;
        }
        tokio::time::sleep(BATCH).await;
        volumes
            .wait_until(CHECK, |it| it.revision() != revision)
            .await;
    }
}

/// Runs `read` on the pool's directory `dir`. Fails if the file system that the operator has put there does not answer.
async fn read_pool<T: Send + 'static>(
    dir: &Path,
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    fs_calls::probe(dir).await?;
    fs_calls::run_within(dir, read).await?
}

/// Deletes the data of a reclaimed local volume, then removes the finalizer from its PersistentVolume.
async fn reclaim(
    storage: &Storage,
    driver: &Driver,
    volume: &PersistentVolume,
) -> Result<(), SetupError> {
    let meta = &volume.metadata;
    let waits = meta.deletion_timestamp.is_some()
        && meta.finalizers.iter().flatten().any(|it| it == FINALIZER);
    let Some(source) = volume::csi(volume).filter(|_| waits && local::is_reclaimed(volume)) else {
        return Ok(());
    };
    driver
        .on_volume(&source.volume_handle, |it| it.delete())
        .await
        .map_err(SetupError::plugin("DeleteVolume"))?;
    let patch =
        Patch::Strategic(json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}}));
    storage
        .client
        .patch::<PersistentVolume>("", volume::name(volume), &patch)
        .await
        .map(drop)
        .map_err(SetupError::from)
}

#[cfg(test)]
mod tests;
