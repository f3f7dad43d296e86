//! Gives pods their devices, from device plugins and from Dynamic Resource Allocation (DRA). With DRA, drivers prepare
//! a pod's claims before its first container starts, and unprepare each claim after its last pod has ended.
//!
//! Invariant: a claim's checkpoint is on disk before its driver is called, and is removed only after the driver has
//! unprepared it.

mod allocations;
mod cdi;
mod drivers;
mod edits;
mod health;
mod plugins;
mod pod_health;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use corten_api::rules::MetaExt;
use corten_api::rules::devices::extended::{self, is_device_resource};
use corten_api::rules::devices::{
    PodClaim, SKIP_ALL, SKIP_PREPARE, SKIP_UNPREPARE, allocation, is_reserved_for, refers_to,
    results,
};
use corten_base::shutdown::Shutdown;
use corten_client::Client;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use self::allocations::Allocations;
use self::drivers::Drivers;
use self::plugins::{Plugins, Registrar};
use crate::config::Config;
use crate::fs_calls;
use crate::plugins::Handler;
use crate::supervisor::record::{boot_id, read_json, write_json, write_json_durably};
use crate::traits::{PodRef, SetupError, SourceError};

pub use plugins::{ANNOTATION, Resource, Resources, listed_in};
pub use pod_health::PodHealth;

/// The file in a pod's directory that lists its prepared DRA devices. They are keyed by entry of `spec.resourceClaims`,
/// or by `container/resource` for extended resources.
const POD_FILE: &str = "devices.json";

/// The devices and ResourceClaims of this node's pods.
pub struct Devices {
    pub plugins: Arc<Plugins>,
    pub allocations: Allocations,
    registrar: Registrar,
    client: Client,
    drivers: Arc<Drivers>,
    /// The directory that holds one [`Checkpoint`] file per ResourceClaim and DRA driver.
    dir: PathBuf,
    cdi_dirs: Vec<PathBuf>,
}

/// The on-disk record of what one DRA driver may have prepared for one ResourceClaim.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    driver: String,
    namespace: String,
    name: String,
    uid: String,
    /// The claim's allocated devices of this driver, as `pool/device`, except those allocated for admin access. For a
    /// share of a device, the share's ID is appended.
    allocated: Vec<String>,
    /// The UIDs of the pods that use the claim.
    pods: BTreeSet<String>,
    prepared: Option<ThisBoot<Vec<Device>>>,
    #[serde(default)]
    skipped: Skipped,
}

/// The calls to a DRA driver that a claim's allocation lets the node skip (`skipNodeOperations`), from the fewest to the
/// most. Validation allows skipping the call to prepare only together with the call to unprepare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Skipped {
    #[default]
    Nothing,
    Unprepare,
    Both,
}

/// A device that a DRA driver has prepared for a ResourceClaim. The claim, driver, pool and device names are empty if
/// the record was written by an older release of the node agent.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Device {
    pub claim: String,
    pub driver: String,
    pub pool: String,
    pub name: String,
    /// The names of the claim's requests that the device serves. Empty means all of them.
    requests: Vec<String>,
    pub cdi_ids: Vec<String>,
}

/// The prepared DRA devices of one pod, loaded lazily. The pod's device file is read at most once, and not at all for a
/// pod without devices.
pub struct PreparedDevices<'a> {
    pod_dir: &'a Path,
    by_entry: OnceLock<Option<BTreeMap<String, Vec<Device>>>>,
}

/// A stored value that is valid only until the host reboots. A driver's work, such as its CDI files, does not survive a
/// reboot.
#[derive(Clone, Serialize, Deserialize)]
struct ThisBoot<T> {
    boot_id: String,
    value: T,
}

impl Devices {
    /// Starts the agent's device management. It opens the socket at which device plugins register, and starts the task
    /// that deletes the ResourceSlices of absent DRA drivers. Fails if the socket cannot be created.
    pub fn start(
        config: &Config,
        node: &str,
        client: &Client,
        stop: &Shutdown,
    ) -> std::io::Result<Arc<Self>> {
        let plugins = Arc::new(Plugins::new(config.data_dir.join("device-plugins"), stop));
        let registrar = Registrar {
            plugins: Arc::clone(&plugins),
            dir: config.resolved_kubelet_dir().join("device-plugins"),
        };
        registrar.start()?;
        Ok(Arc::new(Devices {
            allocations: Allocations::new(Arc::clone(&plugins), &config.data_dir.join("pods")),
            plugins,
            registrar,
            client: client.clone(),
            drivers: Drivers::start(node, client, stop),
            dir: config.data_dir.join("devices"),
            cdi_dirs: config.cdi_spec_dirs.clone(),
        }))
    }

    /// The handlers that register kubelet plugins of the types `DRAPlugin` and `DevicePlugin`.
    pub fn plugin_handlers(&self) -> [Arc<dyn Handler>; 2] {
        [self.drivers.clone(), Arc::new(self.registrar.clone())]
    }

    /// Has the DRA drivers prepare all ResourceClaims of the pod. After one success, further calls need neither the API
    /// server nor the drivers until a reboot.
    pub async fn prepare(&self, pod: &Pod, pod_dir: &Path) -> Result<(), SetupError> {
        let has_claims = pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.resource_claims.is_some());
        let extended = extended::status(pod);
        let entries = PodClaim::all_of(pod);
        let pod = PodRef::of(pod);
        if !(has_claims || extended.is_some()) || prepared_for(pod_dir).is_some() {
            return Ok(());
        }
        let mut by_entry = BTreeMap::new();
        // Several entries of the pod's `spec.resourceClaims` may name the same ResourceClaim, which is then prepared
        // only once. Entries that use a template are keyed separately, because for them the pod must also be checked to
        // own the claim.
        let mut by_claim: BTreeMap<(Option<String>, bool), Vec<Device>> = BTreeMap::new();
        for entry in entries {
            let key = (entry.claim.clone(), entry.template.is_some());
            let devices = match by_claim.get(&key) {
                Some(devices) => devices.clone(),
                None => self.prepare_claim(&pod, &entry).await?,
            };
            by_claim.insert(key, devices.clone());
            by_entry.insert(entry.entry, devices);
        }
        if let Some(status) = extended {
            let entry = PodClaim {
                entry: String::new(),
                claim: Some(status.resource_claim_name.clone()),
                template: None,
            };
            let devices = self.prepare_claim(&pod, &entry).await?;
            for mapping in &status.request_mappings {
                let key = format!("{}/{}", mapping.container_name, mapping.resource_name);
                let mapped = devices.iter().filter(|it| it.serves(&mapping.request_name));
                by_entry.entry(key).or_default().extend(mapped.cloned());
            }
        }
        write_json(&pod_dir.join(POD_FILE), &ThisBoot::new(by_entry)).map_err(SetupError::from)
    }

    /// Ends the pod's use of its ResourceClaims, and has the drivers unprepare those that no other pod uses. The call
    /// needs no API object, and can be repeated.
    pub async fn unprepare(&self, pod_uid: &str) -> Result<(), SetupError> {
        let mut result = Ok(());
        for (path, held) in self.checkpoints() {
            if held.pods.contains(pod_uid) {
                result = result.and(self.release(&held.driver, &path, pod_uid).await);
            }
        }
        result
    }

    /// Adds a container's devices to its OCI configuration before each of its starts, and returns the configuration.
    /// `image_env` has the variables of its image. Fails if a path that a plugin names does not answer.
    pub async fn inject(
        &self,
        pod_uid: &str,
        pod_dir: &Path,
        container: &Container,
        image_env: &[String],
        mut config: Spec,
    ) -> Result<Spec, SetupError> {
        let mut ids: Vec<_> = PreparedDevices::of(pod_dir)
            .claimed(container)?
            .into_iter()
            .flat_map(|it| it.cdi_ids)
            .collect();
        let allocated = self.allocations.before_start(pod_uid, &container.name);
        let all_edits = allocated.await?;
        ids.extend(all_edits.iter().flat_map(|edits| edits.cdi_ids.clone()));
        if ids.is_empty() && all_edits.is_empty() {
            return Ok(config);
        }
        let cdi_dirs = Vec::from_iter(self.cdi_dirs.iter().filter(|_| !ids.is_empty()).cloned());
        let mut paths = cdi_dirs.clone();
        paths.extend(all_edits.iter().flat_map(edits::Edits::mount_sources));
        for path in paths {
            fs_calls::probe(&path).await?;
        }
        let container = container.clone();
        let image_env = image_env.to_vec();
        let apply = move || -> Result<Spec, SetupError> {
            for edits in all_edits {
                edits.apply(&container, &image_env, &mut config)?;
            }
            cdi::inject(&cdi_dirs, &ids, &mut config)?;
            Ok(config)
        };
        fs_calls::run("add a container's devices", pod_dir, apply).await?
    }

    fn checkpoints(&self) -> Vec<(PathBuf, Checkpoint)> {
        let files = std::fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let complete = files.filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "json")
        });
        complete
            .filter_map(|path| read_json(&path).ok().map(|held| (path, held)))
            .collect()
    }

    async fn prepare_claim(
        &self,
        pod: &PodRef,
        entry: &PodClaim,
    ) -> Result<Vec<Device>, SetupError> {
        let mut devices = Vec::new();
        for part in Checkpoint::all_of(&self.reserved_claim(pod, entry).await?) {
            devices.extend(self.acquire(part, &pod.uid).await?);
        }
        Ok(devices)
    }

    async fn reserved_claim(
        &self,
        pod: &PodRef,
        entry: &PodClaim,
    ) -> Result<ResourceClaim, SetupError> {
        let name = entry.claim.as_ref().ok_or_else(|| {
            SetupError::Pending(format!(
                "the ResourceClaim for {:?} is not created yet",
                entry.entry
            ))
        })?;
        match self.client.get(&pod.namespace, name).await {
            Ok(claim) if entry.accepts(&claim, &pod.uid) && is_reserved_for(&claim, &pod.uid) => {
                Ok(claim)
            }
            Ok(_) => Err(SetupError::Pending(format!(
                "ResourceClaim {name} is not reserved for this pod"
            ))),
            Err(error) => Err(SourceError::Read {
                kind: "ResourceClaim",
                name: name.clone(),
                cause: error.to_string(),
            }
            .into()),
        }
    }

    async fn acquire(&self, new: Checkpoint, pod_uid: &str) -> Result<Vec<Device>, SetupError> {
        let _serialized = self.drivers.lock(&new.driver).await;
        // Require the driver's connection before writing the checkpoint, because a pod whose driver never ran must
        // remain deletable.
        let connection = match new.skipped {
            Skipped::Both => None,
            Skipped::Nothing | Skipped::Unprepare => Some(self.drivers.connection(&new.driver)?),
        };
        let path = self.dir.join(format!("{}_{}.json", new.uid, new.driver));
        // Wait while an earlier claim still holds one of the devices. The API frees a device as soon as its pod has
        // ended or was force-deleted, which may be before the device is unprepared.
        if let Some((_, old)) = self.checkpoints().iter().find(|(_, old)| old.blocks(&new)) {
            return Err(SetupError::Pending(old.why_it_blocks(&new)));
        }
        let mut held = read_json(&path).unwrap_or(new);
        if held.pods.insert(pod_uid.to_owned()) {
            save(&path, &held).await?;
        }
        if let Some(devices) = held.prepared.take().and_then(ThisBoot::valid) {
            return Ok(devices);
        }
        let Some(connection) = connection else {
            return Ok(Vec::new());
        };
        let devices = connection.prepare(&held).await?;
        held.prepared = Some(ThisBoot::new(devices.clone()));
        save(&path, &held).await.map(|()| devices)
    }

    async fn release(&self, driver: &str, path: &Path, pod_uid: &str) -> Result<(), SetupError> {
        let _serialized = self.drivers.lock(driver).await;
        let mut held: Checkpoint = read_json(path)?;
        if held.pods.iter().any(|pod| pod != pod_uid) {
            held.pods.remove(pod_uid);
            return save(path, &held).await;
        }
        // Mark the claim as unprepared before calling the driver. A call that fails may have undone a part, so the next
        // pod must prepare again.
        if held.prepared.take().is_some() {
            save(path, &held).await?;
        }
        if held.skipped == Skipped::Nothing {
            self.drivers.connection(driver)?.unprepare(&held).await?;
        }
        std::fs::remove_file(path).map_err(SetupError::from)
    }
}

impl Checkpoint {
    /// Creates one new checkpoint for each driver in the claim's allocation. A call to a driver is skipped only if all
    /// of that driver's devices in the claim allow it.
    fn all_of(claim: &ResourceClaim) -> Vec<Checkpoint> {
        let mut by_driver: BTreeMap<&str, (Vec<String>, Skipped)> = BTreeMap::new();
        for result in allocation(claim).map(results).unwrap_or_default() {
            let share = result
                .share_id
                .as_ref()
                .map_or_else(String::new, |id| format!("/{id}"));
            let (allocated, skipped) = by_driver
                .entry(&result.driver)
                .or_insert((Vec::new(), Skipped::Both));
            let operations = result.skip_node_operations.as_deref().unwrap_or_default();
            *skipped = Skipped::of(operations).min(*skipped);
            allocated.extend(
                (result.admin_access != Some(true))
                    .then(|| format!("{}/{}{share}", result.pool, result.device)),
            );
        }
        let parts = by_driver.into_iter();
        let each = parts.map(|(driver, (allocated, skipped))| Checkpoint {
            driver: driver.to_owned(),
            namespace: claim.metadata.namespace().to_owned(),
            name: claim.metadata.name().to_owned(),
            uid: claim.metadata.uid().to_owned(),
            allocated,
            pods: BTreeSet::new(),
            prepared: None,
            skipped,
        });
        each.collect()
    }

    /// The message for a pod whose claim `new` must wait until this earlier allocation is unprepared. For a claim that
    /// was deleted and created again, the message includes the kubelet's wording.
    fn why_it_blocks(&self, new: &Checkpoint) -> String {
        let name = &new.name;
        let uid = &self.uid;
        let is_created_again =
            (&self.namespace, &self.name) == (&new.namespace, name) && *uid != new.uid;
        let waits = format!("ResourceClaim {name} waits until an earlier allocation is unprepared");
        if is_created_again {
            format!(
                "{waits}: old ResourceClaim with same name {name} and different UID {uid} still exists"
            )
        } else {
            waits
        }
    }

    /// Whether this checkpoint must be unprepared before `new` can be prepared: it is another allocation of the same
    /// claim, or has one of the same devices.
    fn blocks(&self, new: &Checkpoint) -> bool {
        self.driver == new.driver
            && if self.uid == new.uid {
                self.allocated != new.allocated
            } else {
                self.allocated
                    .iter()
                    .any(|device| new.allocated.contains(device))
            }
    }
}

impl Skipped {
    /// Reads the `skipNodeOperations` of one allocated device.
    fn of(operations: &[String]) -> Self {
        let skips = |call: &str| {
            let mut names = operations.iter();
            names.any(|name| name == call || name == SKIP_ALL)
        };
        match (skips(SKIP_PREPARE), skips(SKIP_UNPREPARE)) {
            (true, true) => Self::Both,
            (false, true) => Self::Unprepare,
            (_, false) => Self::Nothing,
        }
    }
}

impl Device {
    /// Whether the device was allocated for the claim's request `request`. An empty `request` stands for the whole
    /// claim.
    fn serves(&self, request: &str) -> bool {
        request.is_empty()
            || self.requests.is_empty()
            || self.requests.iter().any(|it| refers_to(request, it))
    }
}

impl<T> ThisBoot<T> {
    fn new(value: T) -> Self {
        ThisBoot {
            boot_id: boot_id(),
            value,
        }
    }

    fn valid(self) -> Option<T> {
        (self.boot_id == boot_id()).then_some(self.value)
    }
}

impl<'a> PreparedDevices<'a> {
    pub fn of(pod_dir: &'a Path) -> Self {
        Self {
            pod_dir,
            by_entry: OnceLock::new(),
        }
    }

    /// The prepared devices that a container names in `resources.claims`, or asks for as extended resources.
    pub fn claimed(&self, container: &Container) -> Result<Vec<Device>, SetupError> {
        Ok(self
            .claimed_by_name(container)?
            .into_iter()
            .flat_map(|(_, devices)| devices)
            .collect())
    }

    /// A container's prepared devices, grouped under the names that they have in the container's
    /// `allocatedResourcesStatus`.
    fn claimed_by_name(
        &self,
        container: &Container,
    ) -> Result<Vec<(String, Vec<Device>)>, SetupError> {
        let mut all = Vec::new();
        let Some(resources) = &container.resources else {
            return Ok(all);
        };
        for wanted in resources.claims.iter().flatten() {
            let prepared = self.by_entry().ok_or_else(|| {
                SetupError::Pending("the pod's resource claims are not prepared".to_owned())
            })?;
            let request = wanted.request.as_deref().unwrap_or_default();
            let devices = prepared.get(&wanted.name).into_iter().flatten();
            let devices = devices.filter(|it| it.serves(request)).cloned().collect();
            let name = format!("claim:{}/{request}", wanted.name);
            all.push((name.trim_end_matches('/').to_owned(), devices));
        }
        let names = resources.requests.iter().flat_map(BTreeMap::keys);
        for name in names.filter(|it| is_device_resource(it)) {
            let key = format!("{}/{name}", container.name);
            let devices = self.by_entry().and_then(|it| it.get(&key));
            all.extend(devices.map(|it| (name.clone(), it.clone())));
        }
        Ok(all)
    }

    fn by_entry(&self) -> Option<&BTreeMap<String, Vec<Device>>> {
        self.by_entry
            .get_or_init(|| prepared_for(self.pod_dir))
            .as_ref()
    }
}

/// Writes a checkpoint so that it survives a power loss.
async fn save(path: &Path, checkpoint: &impl Serialize) -> Result<(), SetupError> {
    let target = path.to_owned();
    let content = serde_json::json!(checkpoint);
    let written = tokio::task::spawn_blocking(move || {
        target.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        write_json_durably(&target, &content)
    });
    let written = written.await.unwrap_or_else(|panic| Err(panic.into()));
    written.map_err(SetupError::host(format!("writing {}", path.display())))
}

fn prepared_for(pod_dir: &Path) -> Option<BTreeMap<String, Vec<Device>>> {
    read_json(&pod_dir.join(POD_FILE))
        .ok()
        .and_then(ThisBoot::valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prepared_devices_of_a_pod_are_read_once() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join(POD_FILE);
        let by_entry = BTreeMap::from([("gpu", vec![Device::default()])]);
        write_json(&path, &ThisBoot::new(by_entry)).expect("written");
        let container: Container = serde_json::from_value(serde_json::json!({
            "name": "c",
            "resources": {"claims": [{"name": "gpu", "request": "a"}, {"name": "gpu", "request": "b"}]},
        }))
        .expect("a container");
        let prepared = PreparedDevices::of(dir.path());
        assert_eq!(prepared.claimed(&container).expect("devices").len(), 2);
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(prepared.claimed(&container).expect("devices").len(), 2);
        assert!(PreparedDevices::of(dir.path()).claimed(&container).is_err());
    }

    #[test]
    fn a_call_is_skipped_only_if_all_devices_of_the_driver_allow_it() {
        let results = [
            ("a.io", vec!["*"]),
            ("a.io", vec![SKIP_PREPARE, SKIP_UNPREPARE]),
            ("b.io", vec!["*"]),
            ("b.io", vec![SKIP_UNPREPARE]),
            ("c.io", vec!["*"]),
            ("c.io", vec![]),
        ]
        .map(|(driver, skipped)| {
            serde_json::json!({"request": "r", "driver": driver, "pool": "p", "device": "d", "skipNodeOperations": skipped})
        });
        let claim: ResourceClaim = serde_json::from_value(serde_json::json!({
            "metadata": {}, "spec": {}, "status": {"allocation": {"devices": {"results": results}}},
        }))
        .expect("a claim");
        let skipped = Vec::from_iter(Checkpoint::all_of(&claim).iter().map(|part| part.skipped));
        assert_eq!(
            skipped,
            [Skipped::Both, Skipped::Unprepare, Skipped::Nothing]
        );
    }
}
