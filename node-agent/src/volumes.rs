//! Pod volumes: emptyDir, hostPath, nfs, configMap, secret, downwardAPI and projected. Content from the API is
//! updated atomically.
//!
//! ```text
//!  volumes/<plugin>/<volume>/         what containers mount (a mount for secrets, tokens and other media)
//!     ..data -> ..<version>/          swapped by one rename; user-visible names are links through it
//! ```
//!
//! Claims and CSI volumes are handed to `csi`, and image volumes left to the pod worker, which pulls images.
//! Every step is idempotent. Unsupported volume types are rejected by name.

mod atomic;
pub mod certificates;
mod content;
pub mod csi;
pub(crate) mod empty_dir;
pub(crate) mod groups;
pub(crate) mod host_path;
pub mod nfs;
mod sharing;
mod tokens;
mod turns;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Volume};
use nix::mount::MsFlags;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::container::spec::container_refs;
use crate::fs_calls;
use crate::host::mounts::is_file_system;
use crate::paths::{subpaths_dir, volume_dir};
use crate::supervisor::mount_options;
use crate::supervisor::record::boot_id;
use crate::traits::{
    ObjectSource, PodRef, PreparedVolume, SetupError, VolumeError, VolumeRequest, VolumeService,
};
use certificates::Certificates;
use csi::Storage;

use content::Payload;
use tokens::Tokens;

/// The name of the file in a pod's directory that holds the ID of the boot in which all its volumes were set up. The
/// volumes' files are not synced to disk, so they cannot be trusted after a reboot.
const READY: &str = "volumes-ready";
/// The kubelet's directory names for the volume plugins, in the order that [`directory_of`] relies on. `csi` is not
/// listed, because CSI drivers clean up their own directories.
const PLUGINS: [&str; 8] = [
    "configmap",
    "secret",
    "projected",
    "downward-api",
    "image",
    "empty-dir",
    "local-volume",
    nfs::PLUGIN,
];
/// How long a restarted agent waits for the API server when it sets up a pod's volumes again, before it goes on with
/// their existing files.
const API_WAIT: Duration = Duration::from_secs(2);

/// The volume service of this host.
pub struct Volumes {
    source: Arc<dyn ObjectSource>,
    tokens: Tokens,
    turns: turns::Turns,
    storage: Option<Arc<Storage>>,
    certificates: Option<Certificates>,
    nfs: nfs::Mounter,
    /// The sizes of each pod's volumes whose content comes from the API, by pod UID.
    sizes: Mutex<HashMap<String, Sizes>>,
    /// The locks for refreshing each pod's volumes, by pod UID. A pod has an entry from the setup of its volumes until
    /// their teardown.
    refreshes: Mutex<HashMap<String, Arc<Refresh>>>,
}

/// The sizes in bytes of a pod's volumes whose content comes from the API. A volume that cannot be refreshed keeps its
/// files, so it still counts.
#[derive(Default)]
struct Sizes {
    by_name: HashMap<String, usize>,
    total: usize,
}

impl Sizes {
    fn of(&self, name: &str) -> usize {
        self.by_name.get(name).copied().unwrap_or(0)
    }

    fn without(&self, name: &str) -> usize {
        self.total - self.of(name)
    }

    fn set(&mut self, name: &str, bytes: usize) {
        self.total = self.without(name) + bytes;
        self.by_name.insert(name.to_owned(), bytes);
    }
}

/// The state that all volumes of a pod share during one setup, so that no volume has to iterate over all other volumes
/// or all containers.
struct Setup {
    /// Set if the pod's volumes have been set up before. A volume then keeps its existing files if newer content cannot
    /// be read from the API by this deadline.
    deadline: Option<Instant>,
    limits: empty_dir::Limits,
    records: csi::RecordCache,
}

/// Keeps the refreshes of one pod's files from overlapping each other and the teardown.
#[derive(Default)]
struct Refresh {
    running: tokio::sync::Mutex<()>,
    /// Held while a refresh calls CSI drivers. It is a separate lock from `running`, because a driver that hangs must
    /// delay neither the renewal of tokens nor the teardown.
    calling_drivers: tokio::sync::Mutex<()>,
    torn_down: CancellationToken,
}

impl Volumes {
    /// Creates the volume service, which reads ConfigMaps, Secrets and tokens from `source`.
    pub fn new(source: Arc<dyn ObjectSource>) -> Self {
        Self {
            source,
            tokens: Tokens::default(),
            turns: turns::Turns::default(),
            storage: None,
            certificates: None,
            nfs: nfs::Mounter::default(),
            sizes: Mutex::default(),
            refreshes: Mutex::default(),
        }
    }

    /// Adds support for PersistentVolumeClaims and inline CSI volumes.
    #[must_use]
    pub fn with_storage(mut self, storage: Arc<Storage>) -> Self {
        self.storage = Some(storage);
        self
    }

    /// Adds support for the `clusterTrustBundle` and `podCertificate` sources of projected volumes.
    #[must_use]
    pub fn with_certificates(mut self, certificates: Certificates) -> Self {
        self.certificates = Some(certificates);
        self
    }

    /// Makes NFS volumes be mounted by `program` instead of the host's `mount.nfs`. Tests use this on kernels without
    /// NFS.
    #[must_use]
    pub fn with_nfs_helper(mut self, program: PathBuf) -> Self {
        self.nfs.helper = Some(program);
        self
    }

    async fn prepare(
        &self,
        request: &VolumeRequest,
        volume: &Volume,
        setup: &mut Setup,
    ) -> Result<PreparedVolume, SetupError> {
        let dir = directory_of(&request.pod_dir, volume);
        if let Some(host) = &volume.host_path {
            let path = Path::new(&host.path);
            let source = host.clone();
            fs_calls::probe(path).await?;
            return fs_calls::run_within(path, move || host_path::prepare(&source)).await?;
        }
        crate::supervisor::user_namespace::check_ids(None, fs_group(&request.pod))?;
        if let Some(source) = &volume.nfs {
            let share = nfs::Share::new(source, &[], source.read_only == Some(true))?;
            return self.nfs.prepare(request, &volume.name, &share).await;
        }
        if let Some(empty) = &volume.empty_dir {
            empty_dir::prepare(request, &setup.limits, empty, &dir)?;
            return Ok(PreparedVolume {
                host_path: dir,
                read_only: false,
                is_file: false,
            });
        }
        if let Some(storage) = &self.storage
            && let Some(prepared) = storage
                .prepare(request, volume, &mut setup.records, &self.nfs)
                .await?
        {
            return Ok(prepared);
        }
        let content = self.content(request, volume, false);
        let payload = match setup.deadline.filter(|_| atomic::is_written(&dir)) {
            Some(deadline) => match timeout_at(deadline, content).await {
                Ok(Ok(payload)) => payload,
                // If the new content cannot be read from the API by the deadline, the volume keeps its existing files.
                // The next refresh tries to read the content again, and reports any error.
                Ok(Err(_)) | Err(_) => None,
            },
            None => Some(content.await?.ok_or_else(|| {
                let kind = kind_of(volume);
                SetupError::Invalid(format!(
                    "volume type {kind:?} is not supported by this version of Corten"
                ))
            })?),
        };
        if let Some(payload) = payload {
            self.write(request, volume, payload).await?;
        }
        Ok(PreparedVolume {
            host_path: dir,
            read_only: true,
            is_file: false,
        })
    }

    /// Reads the files of a volume whose content comes from the API. Returns `None` for any other kind of volume.
    async fn content(
        &self,
        request: &VolumeRequest,
        volume: &Volume,
        is_refresh: bool,
    ) -> Result<Option<Payload>, SetupError> {
        let (last_bytes, bytes_elsewhere) = match self.sizes.lock().get(&request.pod_ref.uid) {
            Some(sizes) => (sizes.of(&volume.name), sizes.without(&volume.name)),
            None => (0, 0),
        };
        let reader = content::Reader {
            is_refresh,
            bytes_elsewhere,
            source: &*self.source,
            tokens: &self.tokens,
            certificates: self.certificates.as_ref(),
            request,
        };
        self.turns.read(&reader, volume, last_bytes).await
    }

    async fn write(
        &self,
        request: &VolumeRequest,
        volume: &Volume,
        payload: Payload,
    ) -> Result<(), SetupError> {
        let dir = directory_of(&request.pod_dir, volume);
        let group = fs_group(&request.pod);
        let bytes = payload.bytes;
        let work = corten_base::tasks::blocking(move || {
            // The closure takes the whole payload, so that its turn lasts as long as its files.
            let payload = payload;
            if payload.sensitive {
                ensure_mounted(&dir, "tmpfs", None, Access::CONTENT)?
            } else {
                make(&dir)?
            }
            atomic::write(&dir, &payload.files, group).map_err(SetupError::host(format!(
                "cannot write the files of {}",
                dir.display()
            )))
        });
        work.await??;
        let mut sizes = self.sizes.lock();
        let of_pod = sizes.entry(request.pod_ref.uid.clone()).or_default();
        of_pod.set(&volume.name, bytes);
        Ok(())
    }
}

#[async_trait]
impl VolumeService for Volumes {
    async fn setup(
        &self,
        request: &VolumeRequest,
    ) -> Result<BTreeMap<String, PreparedVolume>, VolumeError> {
        if self.storage.is_some() {
            sharing::reserve(&request.pod, &request.pod_dir).await?;
        }
        if let Some(certificates) = &self.certificates {
            certificates.add_pod(request);
        }
        self.refreshes
            .lock()
            .entry(request.pod_ref.uid.clone())
            .or_default();
        let mut prepared = BTreeMap::new();
        let mut setup = Setup {
            deadline: was_ready(&request.pod_dir).then(|| Instant::now() + API_WAIT),
            limits: empty_dir::Limits::of(request),
            records: csi::RecordCache::default(),
        };
        for volume in volumes(&request.pod) {
            if volume.image.is_some() {
                continue;
            }
            let made = self
                .prepare(request, volume, &mut setup)
                .await
                .map_err(|cause| VolumeError {
                    volume: volume.name.clone(),
                    cause,
                })?;
            prepared.insert(volume.name.clone(), made);
        }
        // A failure to write the `READY` marker file is ignored. The only consequence is that the next setup of the
        // pod's volumes needs the API server to be reachable.
        let _ = std::fs::write(request.pod_dir.join(READY), boot_id());
        Ok(prepared)
    }

    async fn refresh(&self, request: &VolumeRequest) -> Result<(), VolumeError> {
        let Some(refresh) = self.refreshes.lock().get(&request.pod_ref.uid).cloned() else {
            return Ok(());
        };
        let Ok(running) = refresh.running.try_lock() else {
            return Ok(());
        };
        // One failing volume must not block the others, such as expiring tokens.
        let mut failed: Vec<(&str, SetupError)> = Vec::new();
        for volume in volumes(&request.pod) {
            let content = tokio::select! {
                biased;
                // A teardown cancels the reading of content, which is cancel-safe. Writing the files is not
                // cancel-safe, so the teardown waits for that.
                () = refresh.torn_down.cancelled() => return Ok(()),
                content = self.content(request, volume, true) => content,
            };
            let written = match content {
                Ok(Some(payload)) => self.write(request, volume, payload).await,
                other => other.map(drop),
            };
            if let Err(cause) = written {
                failed.push((&volume.name, cause));
            }
        }
        drop(running);
        if let Some(storage) = &self.storage
            && let Ok(_calling) = refresh.calling_drivers.try_lock()
        {
            failed.extend(Box::pin(storage.refresh(request)).await);
        }
        if failed.is_empty() {
            return Ok(());
        }
        let (names, causes): (Vec<&str>, _) = failed.into_iter().unzip();
        Err(VolumeError {
            volume: names.join(", "),
            cause: SetupError::Several(causes),
        })
    }

    async fn report_to_new_node(&self) {
        if let Some(storage) = &self.storage {
            storage.report_to_new_node().await;
        }
    }

    fn claim_usage(&self, pod: &Pod) -> Vec<crate::traits::ClaimUsage> {
        self.storage
            .iter()
            .flat_map(|it| it.claim_usage(pod))
            .collect()
    }

    fn register_metrics(&self, registry: &mut corten_base::admin::Registry) {
        if let Some(storage) = &self.storage {
            storage.register_metrics(registry);
        }
    }

    async fn teardown(&self, pod: &PodRef, pod_dir: &Path) -> Result<(), VolumeError> {
        let refresh = self.refreshes.lock().remove(&pod.uid);
        if let Some(refresh) = refresh {
            // A running refresh is cancelled and awaited first. A write after the teardown would mount a tmpfs again,
            // which nothing would remove.
            refresh.torn_down.cancel();
            drop(refresh.running.lock().await);
        }
        self.tokens.forget(&pod.uid);
        self.nfs.forget(&pod.uid);
        self.sizes.lock().remove(&pod.uid);
        if let Some(certificates) = &self.certificates {
            certificates.remove_pod(&pod.uid);
        }
        let mut roots = PLUGINS
            .map(|plugin| volume_dir(pod_dir, plugin, ""))
            .to_vec();
        roots.extend([directory(pod_dir, ""), subpaths_dir(pod_dir)]);
        let volumes = directory(pod_dir, "");
        let work = fs_calls::run("remove the pod's volumes", &volumes, move || {
            roots.iter().filter(|it| it.exists()).try_for_each(|root| {
                fs_calls::using(root, || crate::host::mounts::remove_tree(root)).map_err(
                    SetupError::host(format!("cannot remove {}", root.display())),
                )
            })
        });
        let mut done = work.await.map_err(SetupError::from).and_then(|done| done);
        if let Some(storage) = &self.storage {
            done = done.and(storage.teardown(&pod.uid).await);
        }
        done.map_err(|cause| VolumeError {
            volume: "*".to_owned(),
            cause,
        })
    }
}

pub(crate) fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
}

/// Whether all volumes of the pod have been set up since the host started.
fn was_ready(pod_dir: &Path) -> bool {
    std::fs::read_to_string(pod_dir.join(READY)).is_ok_and(|boot| boot == boot_id())
}

/// The directory of a volume that the agent fills or mounts by itself, without a CSI driver.
pub(crate) fn directory_of(pod_dir: &Path, volume: &Volume) -> PathBuf {
    let kinds = [
        volume.config_map.is_some(),
        volume.secret.is_some(),
        volume.projected.is_some(),
        volume.downward_api.is_some(),
        volume.image.is_some(),
    ];
    volume_dir(
        pod_dir,
        PLUGINS[kinds.iter().position(|it| *it).unwrap_or(kinds.len())],
        &volume.name,
    )
}

/// The directory in which the agent keeps its own records about a pod's volume.
pub(crate) fn directory(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join("volumes").join(volume)
}

pub(crate) fn fs_group(pod: &Pod) -> Option<u32> {
    let context = pod.spec.as_ref()?.security_context.as_ref()?;
    context.fs_group.and_then(|group| u32::try_from(group).ok())
}

/// The `runAsUser` that all containers of the pod share. `None` if the spec names no user for some container, or names
/// different users.
fn fs_user(pod: &Pod) -> Option<u32> {
    let context = pod.spec.as_ref()?.security_context.as_ref();
    let of_pod = context.and_then(|context| context.run_as_user);
    let mut users = container_refs(pod).map(|container| {
        let own = container.security_context.and_then(|c| c.run_as_user);
        own.or(of_pod)
    });
    let first = users.next()??;
    let same = users.all(|user| user == Some(first));
    u32::try_from(first).ok().filter(|_| same)
}

/// The JSON field name of a volume's source, such as `iscsi`. Used in error messages.
fn kind_of(volume: &Volume) -> String {
    let json = serde_json::to_value(volume).unwrap_or_default();
    let mut keys = json
        .as_object()
        .into_iter()
        .flat_map(|map| map.keys())
        .filter(|key| *key != "name");
    keys.next().cloned().unwrap_or_else(|| "none".to_owned())
}

fn make(dir: &Path) -> Result<(), SetupError> {
    std::fs::create_dir_all(dir).map_err(SetupError::host(format!("cannot make {}", dir.display())))
}

fn set_mode(path: &Path, mode: u32) -> Result<(), SetupError> {
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode);
    std::fs::set_permissions(path, permissions).map_err(SetupError::host(format!(
        "cannot set the mode of {}",
        path.display()
    )))
}

/// The initial mode and group of a directory. The pod may change them later.
#[derive(Clone, Copy)]
struct Access {
    mode: u32,
    group: Option<u32>,
}

impl Access {
    /// The permissions of a volume's directory whose files the agent writes, such as a ConfigMap volume.
    const CONTENT: Self = Self {
        mode: 0o755,
        group: None,
    };

    /// The permissions of an `emptyDir` volume. Without a `mode` it is world-writable, as upstream
    /// (`pkg/volume/emptydir/empty_dir.go`). With `fsGroup`, that group gets full access and new files inherit it.
    fn of_empty_dir(mode: Option<i32>, group: Option<u32>) -> Self {
        let mode = mode.map_or(0o777, |mode| mode.cast_unsigned() & 0o1777);
        let mode = if group.is_some() { mode | 0o2770 } else { mode };
        Self { mode, group }
    }
}

/// Creates the directory `dir` with the mode and group in `access`, atomically, so that it never exists with other
/// permissions. An existing directory is left unchanged.
fn make_once(dir: &Path, access: Access) -> Result<(), SetupError> {
    if dir.is_dir() {
        return Ok(());
    }
    // The temporary directory cannot collide with a volume, because no volume's name begins with a dot.
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let aside = dir.with_file_name(format!(".{name}.new"));
    make(&aside)?;
    if let Some(group) = access.group {
        std::os::unix::fs::chown(&aside, None, Some(group)).map_err(SetupError::host(format!(
            "cannot give {} to group {group}",
            aside.display()
        )))?;
    }
    set_mode(&aside, access.mode)?;
    std::fs::rename(&aside, dir).map_err(SetupError::host(format!("cannot make {}", dir.display())))
}

/// Mounts a file system of this type at the directory, unless one is mounted there.
fn ensure_mounted(
    dir: &Path,
    kind: &str,
    option: Option<String>,
    access: Access,
) -> Result<(), SetupError> {
    make(dir)?;
    if is_file_system(dir) {
        return Ok(());
    }
    let mut options = format!("mode={:o}", access.mode);
    if let Some(group) = access.group {
        options.push_str(&format!(",gid={group}"));
    }
    if let Some(option) = option {
        options.push_str(&format!(",{option}"));
    }
    mount(dir, kind, MsFlags::empty(), &options).map_err(SetupError::host(format!(
        "cannot mount {kind} ({options}) at {}",
        dir.display()
    )))
}

/// Mounts a file system without a device at `dir`, or changes its options if `flags` has `MS_REMOUNT`.
fn mount(dir: &Path, kind: &str, flags: MsFlags, options: &str) -> std::io::Result<()> {
    let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let mount_with = |options: &str| mount_options::mount(kind, dir, kind, flags, options);
    // A tmpfs is mounted with `noswap` if possible, which Linux supports since 6.4. The agent writes the files of
    // Secrets, so the pod's cgroup does not keep them out of swap. A remount must repeat the option.
    if kind == "tmpfs" && mount_with(&format!("{options},noswap")).is_ok() {
        return Ok(());
    }
    mount_with(options)
}

#[cfg(test)]
pub(crate) mod tests;
