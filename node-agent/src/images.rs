//! The node agent's image service. Images are pulled from OCI registries or imported from archives, and each layer is
//! unpacked once for use as an overlayfs lower directory. No CRI runtime is involved.
//!
//! ```text
//!  <root>/layers/<name>/           one unpacked layer, complete as soon as it has this name
//!  <root>/images/<config id>.json  one image: its layers, run configuration, names and grants
//!  <root>/downloads/               the beginnings of blobs, from which a later pull goes on
//!  <root>/tmp/                     what is being unpacked; emptied at start
//! ```
//!
//! Invariant: a layer directory is complete or absent, and its content had the digest that the image's manifest and
//! configuration name.

mod access;
mod additional;
mod archive;
mod auth;
mod collect;
mod digest;
mod manifest;
mod names;
mod preload;
mod pull;
mod registry;
mod stack;
mod store;
mod unpack;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use corten_base::tasks::isolated;
use corten_base::tenants::{FairSemaphore, Tenant};
use oci_spec::distribution::Reference;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::fs_calls;
use crate::message::shortened;
use crate::traits::{
    EnsuredImage, ImageError, ImageRecord, ImageRequest, ImageService, PullOutcome, PullPolicy,
    PullProgress,
};

pub use access::Verification;
pub use archive::ImportError;
pub use auth::providers::CredentialProviders;
pub use collect::{Collector, InUse, Thresholds};
use store::Store;

/// The total size in bytes up to which a pod's pull Secrets are parsed directly on the async runtime. That takes about
/// a millisecond, and ordinary Secrets are far smaller.
const SECRETS_BYTES_INLINE: usize = 64 << 10;

/// Where images are kept and how registries are reached.
#[derive(Default)]
pub struct ImagesConfig {
    /// The root of the image store.
    pub root: PathBuf,
    /// Another image store on this machine, from which images are imported on demand.
    pub additional: Option<PathBuf>,
    /// Directory with `<registry>/hosts.toml`, as containerd's `config_path`.
    pub registries: Option<PathBuf>,
    /// Files like Docker's `config.json`, whose registry logins are used for all pods. The files need not exist.
    pub auth_files: Vec<PathBuf>,
    /// The image credential providers. Their logins are tried after those of the pod's Secrets and of the node's files.
    pub providers: CredentialProviders,
    /// The policy for which pods may use an image that is already on the node.
    pub verification: Verification,
    /// How many pulls the pods of one namespace can have at once. The node runs one more, so that a namespace whose
    /// registry is slow does not hold up the pulls of all others.
    pub pulls_max: usize,
}

/// The image service of this host.
pub struct Images {
    store: Arc<Store>,
    additional: Option<PathBuf>,
    registries: Option<PathBuf>,
    auth_files: Vec<PathBuf>,
    providers: CredentialProviders,
    verification: Verification,
    slots: FairSemaphore,
    /// A lock that allows only one costly check of a pod's pull Secrets at a time, so that such checks cannot take up
    /// the blocking pool.
    checking: tokio::sync::Mutex<()>,
    /// A lock for each image reference that is being pulled. Later callers wait for the first pull, and then find the
    /// image present.
    flights: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// A lock that keeps image garbage collection apart from lookups. It is held for reading while an image is looked
    /// up or preloaded, and for writing while images are collected. A pull takes a lease in the store instead, because
    /// the registry decides how long a pull takes.
    gate: tokio::sync::RwLock<()>,
    /// When each image was last asked for, by config ID. Only uses since this process started are known.
    last_used: Mutex<HashMap<String, Instant>>,
    /// The IDs of images from the import directory. No registry could bring them back, so they are never collected.
    pinned: Mutex<Vec<String>>,
}

impl Images {
    /// Opens the image store, and creates it if it does not exist.
    pub fn open(config: ImagesConfig) -> Result<Self, ImageError> {
        corten_base::tls::install_provider();
        let pulls_max = u32::try_from(config.pulls_max).unwrap_or(u32::MAX).max(1);
        Ok(Self {
            store: Arc::new(Store::open(&config.root)?),
            additional: config.additional,
            registries: config.registries,
            auth_files: config.auth_files,
            providers: config.providers,
            verification: config.verification,
            slots: FairSemaphore::new(pulls_max.saturating_add(1), pulls_max),
            checking: tokio::sync::Mutex::new(()),
            flights: Mutex::new(HashMap::new()),
            gate: tokio::sync::RwLock::new(()),
            last_used: Mutex::new(HashMap::new()),
            pinned: Mutex::default(),
        })
    }

    /// Imports a docker or OCI archive; returns what was imported.
    pub async fn import(&self, archive: PathBuf) -> Result<Vec<ImageRecord>, ImportError> {
        let store = Arc::clone(&self.store);
        let file = archive.clone();
        let import = move || archive::import(&store, &file);
        let work = fs_calls::run("import an image", &archive, import);
        work.await
            .map_err(|error| ImportError::Content(error.to_string()))?
    }

    fn flight(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut flights = self.flights.lock();
        flights.retain(|_, flight| Arc::strong_count(flight) > 1);
        Arc::clone(flights.entry(key.to_owned()).or_default())
    }
}

/// Imports an archive into the store at `root` from another process. A running agent finds it on its next lookup.
pub async fn import_archive(
    root: &std::path::Path,
    archive: &std::path::Path,
) -> Result<Vec<ImageRecord>, ImportError> {
    let root = root.to_owned();
    let archive = archive.to_owned();
    let work = tokio::task::spawn_blocking(move || {
        archive::import(&Arc::new(Store::attach(&root)?), &archive)
    });
    work.await
        .map_err(|error| ImportError::Content(error.to_string()))?
}

/// Lists the images of the store at `root`, from a process other than the agent. Blocking.
pub fn list(root: &std::path::Path) -> Result<Vec<ImageRecord>, ImageError> {
    Ok(Store::attach(root)?.list())
}

/// Removes an image name, or an image by its ID, from the store at `root`. It is meant for a process other than the
/// agent. Fails if the image is unknown, or `in_use` has its ID. Blocking.
pub fn remove(
    root: &std::path::Path,
    image: &str,
    in_use: &std::collections::HashSet<String>,
) -> Result<(), ImageError> {
    let store = Store::attach(root)?;
    let key = if store.find(image).is_some() {
        image.to_owned()
    } else {
        parse(image)?.whole()
    };
    let cause = match store.find(&key) {
        None => format!("there is no image {key}"),
        Some(record) if in_use.contains(&record.id) => format!("a pod of this node uses {key}"),
        Some(_) => return store.remove(&key).map(drop),
    };
    Err(ImageError::Store { cause })
}

/// Parses a reference as written in a pod.
fn parse(image: &str) -> Result<Reference, ImageError> {
    names::parse(image).map_err(|error| ImageError::InvalidName {
        image: image.to_owned(),
        cause: error.to_string(),
    })
}

fn secrets_bytes(request: &ImageRequest) -> usize {
    let secrets = request.secrets.iter();
    secrets.map(|it| it.name.len() + it.content.len()).sum()
}

impl Images {
    async fn ensure(
        &self,
        request: &ImageRequest,
        progress: Option<mpsc::Sender<PullProgress>>,
    ) -> Result<EnsuredImage, ImageError> {
        let reference = parse(&request.image)?;
        // Check for an image ID first, because an ID also parses as a tag of the repository `sha256`.
        let (name, repository) = match digest::Digest::try_from(request.image.clone()) {
            Ok(id) => (id.to_string(), None),
            Err(_) => (reference.whole(), Some(names::repository(&reference))),
        };
        if request.policy != PullPolicy::Always
            && let Some(record) = self.usable(request, &name, repository.clone()).await?
        {
            return Ok(EnsuredImage {
                record,
                pulled: None,
            });
        }
        if request.policy == PullPolicy::Never {
            return Err(ImageError::NeverPull {
                image: request.image.clone(),
            });
        }
        let asked = Instant::now();
        if let Some(progress) = &progress {
            // Continue the pull even if nobody receives the progress.
            let _ = progress.send(PullProgress::Started).await;
        }
        let flight = self.flight(&name);
        let guard = flight.lock().await;
        if request.policy == PullPolicy::IfNotPresent
            && let Some(record) = self.usable(request, &name, repository).await?
        {
            return Ok(EnsuredImage {
                record,
                pulled: None,
            }); // the pull before ours brought it
        }
        let slot = self
            .slots
            .acquire(&Tenant::of(&request.pod.namespace), 1)
            .await;
        let began = Instant::now();
        let record = Box::pin(self.pull(request, &reference, slot)).await?;
        self.record_pulled(&record.id).await?;
        drop(guard);
        let pulled = PullOutcome {
            took: began.elapsed(),
            took_with_waiting: asked.elapsed(),
            bytes: record.size_bytes,
        };
        Ok(EnsuredImage {
            record,
            pulled: Some(pulled),
        })
    }

    /// Records a use of the image `id`, which protects it from garbage collection for a while. Fails if garbage
    /// collection has removed the image before this use was recorded.
    async fn record_pulled(&self, id: &str) -> Result<(), ImageError> {
        let _gate = self.gate.read().await;
        if self.store.lookup(id.to_owned()).await.is_none() {
            let cause = format!("image {id} was removed during its pull; try again");
            return Err(ImageError::Store { cause });
        }
        self.record_use(id);
        Ok(())
    }

    /// Returns the image `name` if it is on the node and the requesting pod may use it. To a pod that may not use it,
    /// the image looks absent.
    async fn usable(
        &self,
        request: &ImageRequest,
        name: &str,
        repository: Option<String>,
    ) -> Result<Option<ImageRecord>, ImageError> {
        // Hold the lock `gate` only while looking up the image, and release it before checking the pod's access. Image
        // garbage collection cannot run while the lock is held.
        let gate = self.gate.read().await;
        let Some(entry) = self.present(name).await? else {
            return Ok(None);
        };
        drop(gate);
        // Decide whether checking the pod's access to the image is costly. It is for large pull Secrets, and for an
        // image that is named by its ID, because each login is then compared with each of the image's repositories.
        let bytes = secrets_bytes(request);
        let is_costly = bytes > SECRETS_BYTES_INLINE || (bytes > 0 && repository.is_none());
        let turn = if is_costly {
            Some(self.checking.lock().await)
        } else {
            None
        };
        let checked = isolated(is_costly, || {
            self.verification
                .check(request, repository.clone(), &entry.record, &entry.access)
        });
        drop(turn);
        let Some(new) = checked else {
            return Ok(None);
        };
        let record = entry.record_in(repository.as_deref());
        if !new.is_empty() {
            let store = Arc::clone(&self.store);
            let id = record.id.clone();
            let written = tokio::task::spawn_blocking(move || store.grant(&id, new)).await;
            // A failure to save the grant is only logged, because a full disk must not keep the pod from starting.
            if let Ok(Err(error)) = written {
                tracing::warn!(%error, name, "cannot record a pod's access to an image");
            }
        }
        let is_present = self.record_pulled(&record.id).await.is_ok();
        Ok(is_present.then_some(record))
    }

    /// The hosts to ask for the images of `registry`. Fails if the directory with their settings does not answer.
    async fn registry_hosts(&self, registry: &str) -> std::io::Result<Vec<registry::hosts::Host>> {
        let Some(root) = &self.registries else {
            return registry::hosts::of(None, registry);
        };
        let directory = root.clone();
        let registry = registry.to_owned();
        fs_calls::probe(root).await?;
        let read = move || registry::hosts::of(Some(&directory), &registry);
        fs_calls::run_within(root, read).await?
    }

    async fn pull(
        &self,
        request: &ImageRequest,
        reference: &Reference,
        slot: corten_base::tenants::FairPermit,
    ) -> Result<ImageRecord, ImageError> {
        let image = request.image.clone();
        let hosts = self.registry_hosts(reference.registry()).await;
        let hosts = hosts.map_err(|error| ImageError::Pull {
            image: image.clone(),
            cause: error.to_string(),
        })?;
        let mut keyring = auth::Keyring::new(names::repository(reference));
        isolated(secrets_bytes(request) > SECRETS_BYTES_INLINE, || {
            for secret in &request.secrets {
                keyring.add_secret(&request.pod.namespace, &auth::ParsedSecret::new(secret));
            }
        });
        for path in &self.auth_files {
            let file = path.clone();
            if let Ok(Ok(text)) = fs_calls::run_within(path, move || std::fs::read(file)).await {
                keyring.add_file(&path.to_string_lossy(), &text);
            }
        }
        self.providers.add_to(&mut keyring).await;
        pull::pull(&self.store, reference, &hosts, keyring.logins, slot)
            .await
            .map_err(|error| {
                keyring.problems.insert(0, error.to_string());
                let cause = shortened(&keyring.problems.join("; "));
                if error.is_unavailable() {
                    ImageError::RegistryUnavailable { image, cause }
                } else {
                    ImageError::Pull { image, cause }
                }
            })
    }
}

#[async_trait]
impl ImageService for Images {
    async fn ensure_present(
        &self,
        request: &ImageRequest,
        progress: Option<mpsc::Sender<PullProgress>>,
    ) -> Result<EnsuredImage, ImageError> {
        self.ensure(request, progress).await
    }

    async fn find(&self, reference: &str) -> Result<Option<ImageRecord>, ImageError> {
        let key = reference.to_owned();
        let lookup = move |store: &Store| {
            store
                .find(&key)
                .or_else(|| store.find(&parse(&key).ok()?.whole()))
        };
        self.store.read(lookup).await
    }

    async fn list(&self) -> Result<Vec<ImageRecord>, ImageError> {
        self.store.read(Store::list).await
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        let store = Arc::clone(&self.store);
        let name = parse(reference)
            .map(|r| r.whole())
            .unwrap_or_else(|_| reference.to_owned());
        let reference = reference.to_owned();
        let work = tokio::task::spawn_blocking(move || {
            let name = if store.find(&reference).is_some() {
                reference
            } else {
                name
            };
            store.remove(&name).map(drop)
        });
        work.await.map_err(|e| ImageError::Store {
            cause: e.to_string(),
        })?
    }
}

#[cfg(test)]
mod tests;
