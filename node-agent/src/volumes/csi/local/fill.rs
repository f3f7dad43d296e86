//! Copies the data into local volumes that start as a copy of another volume. Reports the outcome in the annotations of
//! the new PersistentVolume.
//!
//! Invariant: each namespace has one copy running at a time, beside those of other namespaces, and a copy stops when the
//! agent does.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;

use corten_api::rules::storage::local::{self, COPIED_AT, COPY_ERROR};
use corten_api::rules::storage::volume;
use corten_base::tenants::{FairSemaphore, Tenant};
use corten_client::cache::Cache;
use corten_client::options::Patch;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::json;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{BATCH, CHECK, Driver};
use crate::fs_calls;
use crate::volumes::csi::Storage;

/// The number of clones and snapshots of local volumes that one node copies at a time. Each namespace gets one of them.
///
/// Beyond this limit, a copy waits for its namespace's turn.
const COPIES_MAX: u32 = 8;
/// A failed copy of a volume is retried only after this many times its duration. That limits the share of time for
/// which the source may be frozen.
const BACKOFF_FACTOR: u32 = 20;

/// Copies the volumes of one pool, in turns by namespace.
pub(super) struct Copier {
    driver: Driver,
    turns: FairSemaphore,
}

/// One attempt to copy a volume.
pub(super) struct Attempt {
    /// The time at which the copy was taken, or why it was not.
    pub(super) outcome: tonic::Result<Timestamp>,
    /// The time before which the attempt must not be repeated.
    retry_at: Instant,
}

pub(super) async fn keep(storage: Arc<Storage>, driver: Driver, volumes: Cache<PersistentVolume>) {
    let pool = driver.pool.clone();
    // A pool whose file system does not answer is not touched, and nothing is copied there.
    while fs_calls::probe(&pool.dir).await.is_err() {
        tokio::time::sleep(CHECK).await;
    }
    let thaw = move || pool.thaw_all();
    drop(fs_calls::run("thaw the local volumes", &driver.pool.dir, thaw).await);
    volumes.wait_synced().await;
    let copier = Copier::new(driver);
    let mut copies = FuturesUnordered::new();
    // The names of the volumes that are in `copies`.
    let mut begun = HashSet::new();
    let mut backoff = HashMap::new();
    loop {
        let revision = volumes.revision();
        backoff.retain(|_, until| Instant::now() < *until);
        for (tenant, waiting) in waiting_copies(&volumes.list()) {
            let name = volume::name(&waiting);
            if !backoff.contains_key(name) && begun.insert(name.to_owned()) {
                copies.push(copy_and_report(
                    &storage, &copier, &volumes, tenant, waiting,
                ));
            }
        }
        let changed = async {
            tokio::time::sleep(BATCH).await;
            volumes
                .wait_until(CHECK, |cache| cache.revision() != revision)
                .await;
        };
        let copying = async {
            while let Some((name, retry_at)) = copies.next().await {
                begun.remove(&name);
                backoff.insert(name, retry_at);
            }
            std::future::pending().await
        };
        // Both arms are cancel-safe: the copies live outside of the `select!`.
        tokio::select! {
            biased;
            () = changed => {}
            () = copying => {}
        }
    }
}

/// The volumes among `all` that wait for their copy, each with the tenant that it is charged to. A snapshot's volume
/// belongs to no namespace, so it is charged to that of its source.
pub(super) fn waiting_copies(
    all: &[Arc<PersistentVolume>],
) -> Vec<(Tenant, Arc<PersistentVolume>)> {
    fn namespace_of(claimed: &PersistentVolume) -> Option<&str> {
        let namespace = volume::claim_ref(claimed)?.namespace.as_deref();
        namespace.filter(|name| !name.is_empty())
    }
    let by_handle: HashMap<&str, &str> = all
        .iter()
        .filter_map(|source| {
            Some((
                volume::csi(source)?.volume_handle.as_str(),
                namespace_of(source)?,
            ))
        })
        .collect();
    let waiting = all.iter().filter(|copy| local::awaits_copy(copy));
    let charged = waiting.map(|copy| {
        let of_source = || by_handle.get(local::source_of(copy)?).copied();
        let namespace = namespace_of(copy).or_else(of_source);
        (Tenant::of(namespace.unwrap_or_default()), Arc::clone(copy))
    });
    charged.collect()
}

/// Makes one attempt to copy `waiting`, and writes its outcome to the API. Returns the volume's name, and the time before
/// which the attempt must not be repeated.
async fn copy_and_report(
    storage: &Storage,
    copier: &Copier,
    volumes: &Cache<PersistentVolume>,
    tenant: Tenant,
    waiting: Arc<PersistentVolume>,
) -> (String, Instant) {
    let name = volume::name(&waiting).to_owned();
    let is_wanted = {
        let volumes = volumes.clone();
        let name = name.clone();
        move || {
            volumes
                .get("", &name)
                .is_some_and(|now| local::awaits_copy(&now))
        }
    };
    let attempt = copier.attempt(&tenant, &waiting, is_wanted).await;
    let annotations = match attempt.outcome {
        Ok(at) => Some(json!({COPIED_AT: at, COPY_ERROR: null})),
        // `Aborted` means that another operation, such as a mount or a measurement, held a volume's lock, or that the
        // copy is no longer wanted. If it still is, it is retried later.
        Err(status) if status.code() == tonic::Code::Aborted => None,
        Err(status) if local::copy_error(&waiting) == Some(status.message()) => None,
        Err(status) => Some(json!({COPY_ERROR: status.message()})),
    };
    if let Some(annotations) = annotations {
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let patching = storage.client.patch::<PersistentVolume>("", &name, &patch);
        if let Err(error) = patching.await {
            tracing::warn!(volume = name, %error, "cannot report on a copy");
        }
    }
    (name, attempt.retry_at)
}

impl Copier {
    pub(super) fn new(driver: Driver) -> Self {
        Self {
            driver,
            turns: FairSemaphore::new(COPIES_MAX, 1),
        }
    }

    /// Fills the `waiting` volume with a copy of its source, once it is the turn of `tenant`. The copy stops as soon as
    /// `is_wanted` returns false, or this future is dropped.
    pub(super) async fn attempt(
        &self,
        tenant: &Tenant,
        waiting: &PersistentVolume,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Attempt {
        let _turn = self.turns.acquire(tenant, 1).await;
        let began = Instant::now();
        let dropped = CancellationToken::new();
        let _guard = dropped.clone().drop_guard();
        let is_wanted = move || is_wanted() && !dropped.is_cancelled();
        let outcome = fill(&self.driver, waiting, is_wanted).await;
        let factor = if outcome.is_ok() { 1 } else { BACKOFF_FACTOR };
        Attempt {
            outcome,
            retry_at: began + began.elapsed() * factor,
        }
    }
}

/// Fills the `waiting` volume with a copy of its source volume. Returns the time at which the copy was taken.
async fn fill(
    driver: &Driver,
    waiting: &PersistentVolume,
    is_wanted: impl Fn() -> bool + Send + 'static,
) -> tonic::Result<Timestamp> {
    // The volume may have been deleted while it waited for its turn.
    if !is_wanted() {
        return Err(tonic::Status::aborted("the copy is no longer wanted"));
    }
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
            &is_wanted,
        )?;
        Timestamp::try_from(target.state("created").metadata()?.modified()?)
            .map_err(io::Error::other)
    });
    Ok(filled.await?.into_inner())
}
