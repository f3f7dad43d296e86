//! Persistent and inline CSI volumes of pods. `volumes` handles all other types and calls this module for these.
//!
//! ```text
//! claim ─▶ volume ─┬─ csi ─▶ wait for attachment ─▶ stage ─▶ publish ─▶ fsGroup ─▶ expand
//!                  ├─ nfs ─▶ mount.nfs
//!                  └─ local, hostPath ─▶ the host's path
//! ```
//!
//! The built-in driver `local` is called through its socket like any other CSI driver. Invariant: this module never
//! deletes anything below the kubelet directory recursively.

mod attach_limits;
mod drivers;
mod expand;
mod host_volume;
pub mod local;
mod mount;
mod nfs_volume;
mod ownership;
mod records;
mod request;
mod stats;
mod unmount;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_api::rules::storage::{claim, claim_name, volume};
use corten_base::shutdown::{Shutdown, spawn_until};
use corten_client::{Client, Error, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Volume};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::api::ClusterApi;
use crate::config::Config;
use crate::fs_calls;
use crate::plugins::Handler;
use crate::traits::{PreparedVolume, SetupError, VolumeRequest};
use crate::volumes::{groups, nfs};
use drivers::Drivers;
use records::{Layout, PodRecords, Record, VolumeDir};
use request::Source;

/// The pauses before each retry of an API read that was refused as Forbidden, in milliseconds. The node authorizer
/// learns of a new pod or volume binding at the same time as this node, so it may lag briefly.
const AUTHORIZER_LAG_MS: [u64; 4] = [10, 40, 150, 500];

/// The service that mounts and unmounts the persistent volumes and inline CSI volumes of this node's pods.
pub struct Storage {
    client: Client,
    api: Arc<ClusterApi>,
    node: String,
    layout: Layout,
    /// The parent of the agent's own directories for pods. A pod without a directory there is gone from this node.
    pods_dir: PathBuf,
    drivers: Arc<Drivers>,
    /// A lock for each volume, because CSI allows only one call per volume at a time.
    locks: parking_lot::Mutex<HashMap<PathBuf, Weak<Mutex<()>>>>,
    /// Held while the Node's `volumesInUse` is written, so that the writes happen in order.
    reporting: Mutex<()>,
    stats: stats::Stats,
}

/// Caches a pod's records of CSI volumes during one setup of its volumes. `None` if the records have not been read, or
/// may have changed since.
#[derive(Default)]
pub(crate) struct RecordCache(Option<PodRecords>);

impl Storage {
    /// Prepares the kubelet directory, and runs the local driver and the background work until `stop`.
    pub fn start(
        config: &Config,
        client: &Client,
        api: Arc<ClusterApi>,
        stop: &Shutdown,
    ) -> io::Result<Arc<Self>> {
        let storage = Self::without_mounts(config, client, api, stop)?;
        storage.layout.share()?;
        local::start(config, &storage, stop)?;
        Ok(storage)
    }

    /// The part of [`Storage::start`] that needs no privileges, because it mounts nothing. Only the CSI drivers that
    /// register later mount anything.
    pub fn without_mounts(
        config: &Config,
        client: &Client,
        api: Arc<ClusterApi>,
        stop: &Shutdown,
    ) -> io::Result<Arc<Self>> {
        let node = config.resolved_node_name();
        let storage = Arc::new(Self {
            client: client.clone(),
            api,
            layout: Layout::create(config)?,
            pods_dir: config.data_dir.join("pods"),
            drivers: Arc::new(Drivers::new(client, &node)),
            node,
            locks: parking_lot::Mutex::default(),
            reporting: Mutex::default(),
            stats: stats::Stats::default(),
        });
        spawn_until("csi-node", stop, storage.drivers.clone().keep_published());
        let limits =
            attach_limits::keep_current(storage.drivers.clone(), client.clone(), stop.clone());
        spawn_until("attach-limits", stop, limits);
        spawn_until("volume-cleanup", stop, storage.clone().keep_clean());
        Ok(storage)
    }

    /// The handler for the registration of CSI drivers.
    pub fn plugin_handler(&self) -> Arc<dyn Handler> {
        self.drivers.clone()
    }

    pub(crate) async fn report_to_new_node(&self) {
        self.drivers.publish_again();
        if let Err(error) = self.report_in_use().await {
            tracing::warn!(%error, "the volumes in use are not reported yet");
        }
    }

    /// Mounts a pod's volume. `None` if it is neither a claim nor an inline CSI volume.
    pub(crate) async fn prepare(
        &self,
        request: &VolumeRequest,
        wanted: &Volume,
        cache: &mut RecordCache,
        mounter: &nfs::Mounter,
    ) -> Result<Option<PreparedVolume>, SetupError> {
        if wanted.csi.is_none() && claim_name(&request.pod, wanted).is_none() {
            return Ok(None);
        }
        // A volume that is already mounted is found from its record on disk. So after a restart of the agent, neither
        // the API server nor the driver is needed.
        let read = || self.layout.records(&request.pod_ref.uid);
        let found = cache
            .0
            .get_or_insert_with(read)
            .published(&request.pod, wanted);
        let found = found.map(|(dir, record)| record.prepared(dir));
        let found = match found {
            Some(prepared) => Some(prepared),
            None => host_volume::prepared(request, wanted).await?,
        };
        let mut prepared = match found {
            Some(prepared) => prepared,
            None => {
                cache.0 = None;
                Box::pin(self.mount_any(request, wanted, mounter)).await?
            }
        };
        prepared.read_only |= request::is_read_only(wanted);
        Ok(Some(prepared))
    }

    /// Refreshes each mounted CSI volume of a pod once, even if several entries of `spec.volumes` name it, and measures
    /// the pod's NFS volumes. Returns the name and error of each volume that failed.
    pub(crate) async fn refresh<'a>(
        &self,
        request: &'a VolumeRequest,
    ) -> Vec<(&'a str, SetupError)> {
        let records = self.layout.records(&request.pod_ref.uid);
        let mut seen = HashSet::new();
        let mut failed = Vec::new();
        for wanted in super::volumes(&request.pod) {
            if let Some((dir, record)) = records.published(&request.pod, wanted)
                && seen.insert(&dir.path)
                && let Err(cause) = self.refresh_one(request, wanted, dir, record).await
            {
                failed.push((wanted.name.as_str(), cause));
            }
        }
        self.measure_shares(request).await;
        failed
    }

    /// Keeps a mounted CSI volume current: publishes it again if its driver asks for that, expands and measures it.
    async fn refresh_one(
        &self,
        request: &VolumeRequest,
        wanted: &Volume,
        dir: &VolumeDir,
        record: &Record,
    ) -> Result<(), SetupError> {
        // The refresh is skipped while another call for the volume is in flight, so that refreshes do not pile up
        // behind that call.
        let Ok(_lock) = self.mutex(self.layout.staging(record)).try_lock_owned() else {
            return Ok(());
        };
        if !dir.is_published() {
            return Ok(());
        }
        self.measure(request, dir, record).await;
        let claim = self.claim(request, wanted).await?;
        if !record.republish && !claim.as_ref().is_some_and(expand::is_pending) {
            return Ok(());
        }
        let source = match &claim {
            Some(claim) => Source::persistent(request, claim, &self.volume(claim).await?),
            None => Source::inline(request, wanted),
        };
        Box::pin(self.remount(
            request,
            source.ok_or_else(|| SetupError::Invalid("the volume has no CSI source".to_owned()))?,
        ))
        .await
    }

    async fn mount_any(
        &self,
        request: &VolumeRequest,
        wanted: &Volume,
        mounter: &nfs::Mounter,
    ) -> Result<PreparedVolume, SetupError> {
        let Some(claim) = self.claim(request, wanted).await? else {
            return self
                .mount(
                    request,
                    Source::inline(request, wanted).ok_or_else(|| {
                        SetupError::Invalid("the volume has no CSI source".to_owned())
                    })?,
                )
                .await;
        };
        let volume = self.volume(&claim).await?;
        request::check_mode(&request.pod, &wanted.name, volume::is_block(&volume))?;
        let node = self
            .get::<k8s_openapi::api::core::v1::Node>("", &self.node)
            .await?;
        if !volume::NodeAffinity::of(&volume).matches(&self.node, &node.metadata.labels) {
            return Err(SetupError::Invalid(format!(
                "the node affinity of volume {} excludes this node",
                volume::name(&volume)
            )));
        }
        groups::record(&request.pod_dir, &volume)?;
        if let Some(source) = volume.spec.as_ref().and_then(|spec| spec.nfs.as_ref()) {
            let bound = nfs_volume::Bound {
                claim: &claim,
                volume: &volume,
                source,
            };
            return nfs_volume::prepare(mounter, request, wanted, bound).await;
        }
        match Source::persistent(request, &claim, &volume) {
            Some(source) => self.mount(request, source).await,
            None => {
                let path = host_volume::source_path(&volume)?;
                fs_calls::probe(&path).await?;
                let request = request.clone();
                let wanted = wanted.clone();
                // Work on one path never overlaps, so two pods cannot both format the volume's device.
                let prepare = move || host_volume::prepare(&request, &wanted, &volume);
                on_path("mount a volume", &path, Box::new(prepare)).await
            }
        }
    }

    async fn claim(
        &self,
        request: &VolumeRequest,
        wanted: &Volume,
    ) -> Result<Option<PersistentVolumeClaim>, SetupError> {
        let Some(name) = claim_name(&request.pod, wanted) else {
            return Ok(None);
        };
        let pod = &request.pod_ref;
        let claim: PersistentVolumeClaim = self.get(&pod.namespace, &name).await?;
        if wanted.ephemeral.is_some() {
            claim::check_owner(&claim, &pod.name, &pod.uid).map_err(SetupError::Invalid)?;
        }
        // A claim that is being deleted is refused only for pods that were created after the deletion. The claim's
        // finalizer protects the older pods, even across a reboot.
        let deleted = &claim.metadata.deletion_timestamp;
        if deleted.is_some() && *deleted <= request.pod.metadata.creation_timestamp {
            return Err(SetupError::Pending(format!(
                "persistentvolumeclaim {name:?} is being deleted"
            )));
        }
        Ok(Some(claim))
    }

    async fn volume(&self, claim: &PersistentVolumeClaim) -> Result<PersistentVolume, SetupError> {
        let name = claim::bound_volume(claim).ok_or_else(|| {
            SetupError::Pending("the claim is not bound; see its events".to_owned())
        })?;
        let volume = self.get("", name).await?;
        if volume::claim_uid(&volume) != claim.metadata.uid.as_deref() {
            return Err(SetupError::Invalid(format!(
                "volume {name} is bound to another claim"
            )));
        }
        Ok(volume)
    }

    async fn get<K: Object>(&self, namespace: &str, name: &str) -> Result<K, SetupError> {
        let mut pauses = AUTHORIZER_LAG_MS.into_iter().map(Duration::from_millis);
        loop {
            let pause = match (self.client.get(namespace, name).await, pauses.next()) {
                (Err(Error::Forbidden(_)), Some(pause)) => pause,
                (result, _) => return result.map_err(SetupError::from),
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn lock(&self, volume: PathBuf) -> OwnedMutexGuard<()> {
        self.mutex(volume).lock_owned().await
    }

    fn mutex(&self, volume: PathBuf) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks
            .get(&volume)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        locks.insert(volume, Arc::downgrade(&lock));
        lock
    }
}

/// Runs `work` on the volume at `path` through [`fs_calls::run`], and converts its error.
async fn on_path<T: Send + 'static>(
    task: &'static str,
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, SetupError> {
    Ok(fs_calls::run(task, path, work).await??)
}

/// Builds a `mount -o <options>` command, after checking that the options are allowed.
fn mount_command(options: &str) -> io::Result<std::process::Command> {
    crate::supervisor::mount_options::check(options)?;
    let mut command = std::process::Command::new("mount");
    command.args(["-o", options]);
    Ok(command)
}

/// Runs a program such as `mount` and returns its stdout. The time limit is 2 minutes, which is what the kubelet allows
/// for an operation on a volume.
fn run(command: &mut std::process::Command, success: &[i32]) -> io::Result<String> {
    run_within(command, success, std::time::Duration::from_secs(120))
}

/// Runs a program that makes, checks or resizes a file system. Its duration grows with the file system's size, and
/// killing it can damage the file system. So the time limit is so long that only a hang reaches it.
fn run_on_file_system(command: &mut std::process::Command, success: &[i32]) -> io::Result<String> {
    run_within(command, success, std::time::Duration::from_hours(6))
}

/// Runs a program and returns its stdout, blocking for at most `timeout`. Fails unless the exit code is in `success`.
/// Cancelling the request that called this does not end the program.
fn run_within(
    command: &mut std::process::Command,
    success: &[i32],
    timeout: std::time::Duration,
) -> io::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = corten_base::command::output_within(command, "", timeout)?;
    let [stdout, stderr] = [&output.stdout, &output.stderr]
        .map(|bytes| String::from_utf8_lossy(bytes).trim().to_owned());
    match output.status.code() {
        Some(code) if success.contains(&code) => Ok(stdout),
        _ => Err(io::Error::other(format!(
            "{program} failed ({}): {stderr} {stdout}",
            output.status
        ))),
    }
}
