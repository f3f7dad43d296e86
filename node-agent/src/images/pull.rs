//! Pulls one image: its manifest, its configuration, and the layers that are missing. Each comes from the first
//! registry host that has it, and layers are unpacked while they arrive.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corten_base::tenants::FairPermit;
use futures::StreamExt;
use oci_spec::distribution::Reference;
use reqwest::Url;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::DropGuard;

use super::access::{Access, Grant};
use super::auth::Login;
use super::digest::{Digest, Hashed};
use super::manifest::{self, Descriptor, Document, Manifest, ManifestError, NESTING_MAX};
use super::names;
use super::registry::hosts::Host;
use super::registry::{Endpoint, Failures, RegistryError, download};
use super::stack::{Content, Layer, Stack};
use super::store::{Lease, Store};
use super::unpack::{Budget, UnpackError, unpack};
use crate::traits::{ImageError, ImageRecord};

/// How many layers of one image are downloaded concurrently, as in containerd.
const CONCURRENT_LAYERS_MAX: usize = 3;
/// How many of a layer's own `urls` are tried. The number is limited because the error of each is kept until the pull
/// ends.
const LAYER_URLS_MAX: usize = 8;
/// How often a running pull moves its complete layers into the store. Each such commit syncs the file system. Layers
/// that are not yet committed are lost if the agent is killed.
const COMMIT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum PullError {
    #[error("failed to resolve reference {0:?}: {1}")]
    Resolve(String, Failures),
    #[error("failed to fetch {0}: {1}")]
    Fetch(Digest, Failures),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error("layer {0}: {1}")]
    Unpack(Digest, UnpackError),
    #[error(transparent)]
    Store(#[from] ImageError),
    #[error(transparent)]
    Host(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

struct Pull<'a> {
    store: &'a Arc<Store>,
    reference: &'a Reference,
    endpoints: Vec<Endpoint>,
    downloads: Semaphore,
    budget: Budget,
    slot: Slot,
    /// Cancels the blocking tasks of this attempt to pull when the attempt ends.
    _cancel: DropGuard,
}

/// A guard through which one attempt of an image pull holds the pull's permit under the limit on concurrent pulls. The
/// attempt's blocking tasks each keep a clone, so that neither the next attempt nor another pull gets the permit before
/// those tasks have ended.
type Slot = Arc<OwnedMutexGuard<FairPermit>>;

/// An unpacked layer that waits to be added to its image's stack by the next blocking task. If the pull ends first, the
/// layer's files are deleted on the blocking pool.
struct Waiting(Option<Content>, Slot);

/// The result of resolving an image reference at a registry: its digest, with either the image that is already stored,
/// or the new index or manifest.
enum Resolved {
    Stored(Digest, Box<ImageRecord>),
    New(Digest, Document),
}

/// Pulls an image, trying each login in turn and then none. The error is that of the attempt that got furthest.
#[expect(clippy::disallowed_methods, reason = "the permits belong to one pull")]
pub(super) async fn pull(
    store: &Arc<Store>,
    reference: &Reference,
    hosts: &[Host],
    logins: Vec<Login>,
    permit: FairPermit,
) -> Result<ImageRecord, PullError> {
    let permit = Arc::new(Mutex::new(permit));
    let mut errors = Vec::new();
    for login in logins.into_iter().map(Some).chain([None]) {
        let slot = Arc::new(Arc::clone(&permit).lock_owned().await);
        let budget = Budget::default();
        let endpoints = hosts
            .iter()
            .map(|host| Endpoint::new(host.clone(), reference.clone(), login.clone()));
        let pull = Pull {
            store,
            reference,
            endpoints: endpoints.collect(),
            downloads: Semaphore::new(CONCURRENT_LAYERS_MAX),
            slot,
            _cancel: budget.cancel_on_drop(),
            budget,
        };
        let credential = login.and_then(|it| it.credential);
        match pull
            .run(credential.map_or(Grant::AllPods, Grant::Secret))
            .await
        {
            Ok(record) => return Ok(record),
            // Try the next login not only after a denial, but also after "not found", "busy" and other error statuses.
            // Some registries hide a repository from users who may not read it, or limit each user's request rate.
            Err(error)
                if error.any(|cause| {
                    cause.is_denial()
                        || matches!(
                            cause,
                            RegistryError::NotFound
                                | RegistryError::Status(_)
                                | RegistryError::Busy { .. }
                        )
                }) =>
            {
                errors.push(error)
            }
            Err(error) => return Err(error),
        }
    }
    if errors.len() > 1 {
        // Drop the error of the anonymous attempt. A user who gave credentials wants to know why those failed.
        errors.pop();
    }
    Err(errors
        .into_iter()
        .min_by_key(|it| it.any(RegistryError::is_denial))
        .expect("there was a try"))
}

impl PullError {
    /// Whether the pull failed because no registry host could be reached.
    pub(super) fn is_unavailable(&self) -> bool {
        let is_unreachable = |error: &RegistryError| matches!(error, RegistryError::Unreachable(_));
        self.any(is_unreachable) && !self.any(|it| !is_unreachable(it))
    }

    fn any(&self, test: impl Fn(&RegistryError) -> bool) -> bool {
        matches!(self, Self::Resolve(_, failures) | Self::Fetch(_, failures) if failures.any(&test))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(Content::New(scratch, _)) = self.0.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            spawn_in(&self.1, move || drop(scratch));
        }
    }
}

impl Pull<'_> {
    async fn run(mut self, grant: Grant) -> Result<ImageRecord, PullError> {
        let (digest, (mut record, _lease)) = match self.resolve().await? {
            Resolved::Stored(digest, record) => {
                let lease = self.store.lease(record.layers.iter().cloned());
                (digest, (*record, lease))
            }
            Resolved::New(digest, document) => (digest, self.image(document).await?),
        };
        record.image_id = names::with_digest(self.reference, &digest);
        record.references = vec![self.reference.whole(), record.image_id.clone()];
        let store = Arc::clone(self.store);
        let access = Access::of(names::repository(self.reference), grant);
        Ok(spawn_in(&self.slot, move || store.put(record, access)).await??)
    }

    /// Resolves the image reference by asking the registry's hosts in order. Hosts that cannot be reached are asked
    /// last for the rest of the pull.
    async fn resolve(&mut self) -> Result<Resolved, PullError> {
        let mut failures = Failures::default();
        let mut failed = Vec::new();
        for (index, endpoint) in self
            .endpoints
            .iter()
            .enumerate()
            .filter(|(_, it)| it.resolves())
        {
            match self.resolve_at(endpoint).await {
                Ok(resolved) => {
                    for index in failed.into_iter().rev() {
                        self.endpoints[index..].rotate_left(1);
                    }
                    return Ok(resolved?);
                }
                Err(error) => {
                    failed.extend((!matches!(error, RegistryError::NotFound)).then_some(index));
                    failures.add(endpoint, error);
                }
            }
        }
        Err(PullError::Resolve(self.reference.whole(), failures))
    }

    async fn resolve_at(
        &self,
        endpoint: &Endpoint,
    ) -> Result<Result<Resolved, ManifestError>, RegistryError> {
        let name = self
            .reference
            .digest()
            .or(self.reference.tag())
            .unwrap_or_default();
        let pinned = self
            .reference
            .digest()
            .map(|it| Digest::try_from(it.to_owned()))
            .transpose();
        let pinned = pinned.map_err(|_| {
            RegistryError::Protocol("only sha256 and sha512 digests in lower case are supported")
        })?;
        if self.store.lookup(self.reference.whole()).await.is_some()
            && let Some(digest) = endpoint.digest(name).await?
            && pinned.as_ref().is_none_or(|it| *it == digest)
            && let Some(record) = self
                .store
                .lookup(names::with_digest(self.reference, &digest))
                .await
        {
            return Ok(Ok(Resolved::Stored(digest, Box::new(record))));
        }
        let text = endpoint.document("manifests", name).await?;
        match Document::parse(&text) {
            Err(ManifestError::Syntax(_, error)) if !error.is_data() => Err(
                RegistryError::Protocol("it is no registry: the manifest is not JSON"),
            ),
            parsed => {
                Ok(parsed.map(|it| Resolved::New(pinned.unwrap_or_else(|| Digest::of(&text)), it)))
            }
        }
    }

    /// Downloads the image that `document` describes. Returns its record, still without names, and the lease that keeps
    /// its layers until the record is stored.
    async fn image(&self, document: Document) -> Result<(ImageRecord, Lease), PullError> {
        let manifest = self.manifest(document).await?;
        let text = self.document("blobs", &manifest.config.digest).await?;
        let (configuration, blobs) = manifest.with_configuration(&text)?;
        let layers = Layer::all(&configuration.diff_ids);
        let lease = self.lease(&layers, &blobs);
        let record = ImageRecord {
            id: manifest.config.digest.to_string(),
            size_bytes: blobs.iter().fold(0, |sum, it| it.size.saturating_add(sum)),
            layers: self.layers(layers, &blobs, Arc::clone(&lease)).await?,
            config: configuration.run,
            ..ImageRecord::default()
        };
        Ok((record, lease))
    }

    fn lease(&self, layers: &[Layer], blobs: &[Descriptor]) -> Lease {
        let layers = layers.iter().flat_map(|it| it.paths(self.store));
        let downloads = blobs.iter().map(|it| self.download_path(it));
        self.store.lease(layers.chain(downloads))
    }

    /// The file in which the partial download of `blob` is kept. Its name depends on the repository too, so that no
    /// other repository can spoil the download.
    fn download_path(&self, blob: &Descriptor) -> PathBuf {
        self.store
            .download_path(Digest::of(names::with_digest(self.reference, &blob.digest)).hex())
    }

    async fn manifest(&self, mut document: Document) -> Result<Box<Manifest>, PullError> {
        for _ in 0..NESTING_MAX {
            document = match document {
                Document::Manifest(manifest) => return Ok(manifest),
                Document::Index(index) => Document::parse(
                    &self
                        .document("manifests", &manifest::choose(&index)?.digest)
                        .await?,
                )?,
            };
        }
        Err(ManifestError::TooDeep.into())
    }

    async fn document(&self, collection: &str, digest: &Digest) -> Result<Vec<u8>, PullError> {
        let mut failures = Failures::default();
        for endpoint in &self.endpoints {
            match endpoint.document(collection, &digest.to_string()).await {
                Ok(text) => return Ok(text),
                Err(error) => failures.add(endpoint, error),
            }
        }
        Err(PullError::Fetch(digest.clone(), failures))
    }

    /// Downloads and unpacks an image's missing layers, and returns the directories of all layers. If one layer fails,
    /// the layers below it are kept for the next pull.
    async fn layers(
        &self,
        layers: Vec<Layer>,
        blobs: &[Descriptor],
        lease: Lease,
    ) -> Result<Vec<PathBuf>, PullError> {
        let mut contents: futures::stream::FuturesOrdered<_> = layers
            .iter()
            .zip(blobs)
            .map(|(layer, blob)| self.layer(layer, blob))
            .collect();
        let (sender, arrived) = std::sync::mpsc::sync_channel::<Waiting>(layers.len());
        let mut stack = Stack::new(Arc::clone(self.store));
        let order = layers.clone();
        let stacked = spawn_in(&self.slot, move || {
            // This task holds the lease on the layers itself, because it outlives a cancelled pull, and reads the
            // layers below the one that it adds.
            let _lease = lease;
            let arrived = arrived.into_iter().filter_map(|mut it| it.0.take());
            let mut committed = Instant::now();
            for (layer, content) in order.iter().zip(arrived) {
                stack.push(layer, content)?;
                if committed.elapsed() > COMMIT_INTERVAL {
                    stack.commit()?;
                    committed = Instant::now();
                }
            }
            stack.commit()
        });
        let fetched = async move {
            while let Some(content) = contents.next().await {
                if sender.send(content?).is_err() {
                    break;
                }
            }
            Ok::<_, PullError>(())
        };
        let fetched = fetched.await;
        let directories = stacked.await??;
        fetched.map(|()| directories)
    }

    async fn layer(&self, layer: &Layer, blob: &Descriptor) -> Result<Waiting, PullError> {
        let _slot = self.downloads.acquire().await;
        if let Some(stored) = layer.find(self.store) {
            return Ok(Waiting(Some(stored), Arc::clone(&self.slot)));
        }
        let mut sources: Vec<_> = self
            .endpoints
            .iter()
            .map(|it| (it, it.url("blobs", &blob.digest.to_string())))
            .collect();
        sources.extend(
            blob.urls
                .iter()
                .take(LAYER_URLS_MAX)
                .filter_map(|url| self.endpoints.first().zip(Url::parse(url).ok())),
        );
        let partial = self.download_path(blob);
        let mut failures = Failures::default();
        for (endpoint, url) in sources {
            for is_first in [true, false] {
                let (download, reader) = download::open(partial.clone(), blob.size)?;
                let is_resumed = download.is_resumed();
                let store = Arc::clone(self.store);
                let own = layer.clone();
                let digest = blob.digest.clone();
                let budget = self.budget.share();
                let slot = Arc::clone(&self.slot);
                let unpacking = spawn_in(&self.slot, move || {
                    unpack_verified(&store, &own, reader, &digest, &budget, slot)
                });
                match (download.run(endpoint, &url).await, unpacking.await?) {
                    (_, Some(unpacked)) => {
                        return unpacked
                            .map_err(|error| PullError::Unpack(blob.digest.clone(), error));
                    }
                    (Err(error), None) => failures.add(endpoint, error),
                    // The resumed download has the wrong digest. The damage may be in the part from the earlier
                    // download, which is deleted now, so try once more.
                    (Ok(()), None) if is_first && is_resumed => continue,
                    (Ok(()), None) => {
                        failures.add(endpoint, RegistryError::Damaged(blob.digest.clone()))
                    }
                }
                break;
            }
        }
        Err(PullError::Fetch(blob.digest.clone(), failures))
    }
}

/// Runs `work` on the blocking pool, and holds the pull's permit `slot` until the work has ended.
fn spawn_in<T: Send + 'static>(
    slot: &Slot,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let slot = Arc::clone(slot);
    tokio::task::spawn_blocking(move || {
        let _slot = slot;
        work()
    })
}

/// Unpacks a layer while its blob is downloaded, and verifies the blob's digest. Returns `None` if the blob is
/// incomplete or damaged, so that another host can be tried. Blocking.
fn unpack_verified(
    store: &Store,
    layer: &Layer,
    blob: download::Blob,
    digest: &Digest,
    budget: &Budget,
    slot: Slot,
) -> Option<Result<Waiting, UnpackError>> {
    let mut blob = Hashed {
        inner: blob,
        hasher: digest.hasher(),
    };
    let scratch = store.scratch();
    let content = unpack(&mut blob, &scratch, &layer.diff_id, layer.position, budget)
        .map(|it| Content::New(scratch, it));
    // If the pull was cancelled, return without reading the rest of the blob. Reading a blob to its end deletes its
    // download file, from which the next pull could otherwise resume.
    budget.check().ok()?;
    io::copy(&mut blob, &mut io::sink()).ok()?;
    (blob.hasher.finish() == *digest).then(|| content.map(|it| Waiting(Some(it), slot)))
}

#[cfg(test)]
mod tests {
    use corten_base::tenants::{FairSemaphore, Tenant};
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_pull_keeps_its_slot_until_its_blocking_tasks_have_ended() {
        let slots = FairSemaphore::new(1, 1);
        let try_acquire = || slots.acquire(&Tenant::CLUSTER, 1).now_or_never();
        let permit = try_acquire().unwrap();
        let slot = Arc::new(Arc::new(Mutex::new(permit)).lock_owned().await);
        let (end, ended) = tokio::sync::oneshot::channel::<()>();
        let task = spawn_in(&slot, move || ended.blocking_recv());
        drop(slot);
        assert!(try_acquire().is_none());
        end.send(()).unwrap();
        task.await.unwrap().unwrap();
        assert!(try_acquire().is_some());
    }
}
