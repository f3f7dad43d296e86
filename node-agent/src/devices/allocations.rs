//! Tracks which pod has which devices of device plugins, and what its containers need to use them.
//!
//! Invariant: a device belongs to one pod at a time. The choice is on disk before the plugin hears of it, and holds until
//! the pod has ended.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::container::{ContainerKind, containers};
use corten_api::rules::devices::extended::is_claimed;
use corten_api::rules::quantity;
use corten_api::validation::resources::is_extended_resource;
use corten_proto::plugins::device::{
    AllocateRequest, DeviceIds, PreStartContainerRequest, PreferredAllocationRequest,
    preferred_allocation_request,
};
use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::edits::Edits;
use super::plugins::{Plugins, Resources};
use super::{ThisBoot, save};
use crate::cpus::DeviceNodes;
use crate::host::mounts::ignore_absent;
use crate::supervisor::record::read_json;
use crate::traits::SetupError;

/// The file in a pod's directory that records the pod's devices from device plugins.
const FILE: &str = "device-plugins.json";
/// The timeout for a device plugin's `GetPreferredAllocation`. It is short, because no other pod gets devices
/// meanwhile.
const PREFERENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a device plugin's `PreStartContainer`. It is the same as the kubelet's.
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The devices of one device plugin resource that are allocated to one container.
#[derive(Clone, Serialize, Deserialize)]
pub struct Allocation {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// The plugin's response to `Allocate`, or `None` before that call. It is valid only until a reboot, after which
    /// paths and CDI files may differ.
    edits: Option<ThisBoot<Edits>>,
    needs_pre_start: bool,
}

/// The device plugin allocations of all pods on this node.
pub struct Allocations {
    plugins: Arc<Plugins>,
    /// The allocations by pod UID. A pod whose extended resources have no plugin has an empty list, so that it never
    /// gets devices later.
    pods: Mutex<HashMap<String, Vec<Allocation>>>,
    /// A lock that is held from looking at the free devices until the chosen ones are recorded, so that two pods cannot
    /// choose the same device.
    choosing: tokio::sync::Mutex<()>,
}

/// The extended resources that a container asks for, with their amounts.
fn requests(container: &Container) -> impl Iterator<Item = (&String, usize)> {
    let limits = container
        .resources
        .as_ref()
        .and_then(|it| it.limits.as_ref());
    let names = limits
        .into_iter()
        .flat_map(BTreeMap::keys)
        .filter(|it| is_extended_resource(it));
    names.filter_map(move |name| {
        Some((
            name,
            usize::try_from(quantity::of(limits, name)?)
                .ok()
                .filter(|it| *it > 0)?,
        ))
    })
}

impl Allocation {
    fn edits(&self) -> Option<Edits> {
        self.edits.clone()?.valid()
    }
}

impl Allocations {
    /// Loads the saved device allocations of the pods that have a directory in `pods_dir`.
    pub(super) fn new(plugins: Arc<Plugins>, pods_dir: &Path) -> Self {
        let dirs = std::fs::read_dir(pods_dir).into_iter().flatten().flatten();
        let pods = dirs.filter_map(|entry| {
            Some((
                entry.file_name().into_string().ok()?,
                read_json(&entry.path().join(FILE)).ok()?,
            ))
        });
        Self {
            plugins,
            pods: Mutex::new(pods.collect()),
            choosing: tokio::sync::Mutex::default(),
        }
    }

    /// The device allocations of one container of a pod.
    pub fn of(&self, pod_uid: &str, container: &str) -> Vec<Allocation> {
        let pods = self.pods.lock();
        pods.get(pod_uid)
            .into_iter()
            .flatten()
            .filter(|it| it.container == container)
            .cloned()
            .collect()
    }

    /// The NUMA nodes of the devices of each container of a pod, as far as their plugins name them.
    pub fn numa_nodes(&self, pod_uid: &str) -> DeviceNodes {
        let resources = self.plugins.subscribe().borrow().clone();
        let mut found = DeviceNodes::new();
        for allocation in self.pods.lock().get(pod_uid).into_iter().flatten() {
            let resource = resources.get(&allocation.resource);
            let ids = allocation.ids.iter();
            let topologies = ids.filter_map(|id| resource?.devices.get(id)?.topology.as_ref());
            for node in topologies.flat_map(|topology| &topology.nodes) {
                let of_container = found.entry(allocation.container.clone()).or_default();
                of_container.extend(u32::try_from(node.id));
            }
        }
        found
    }

    /// Chooses devices for each container of the pod, and calls `Allocate` on their plugins. After one success, further
    /// calls need no plugin until a reboot.
    pub async fn allocate(&self, pod: &Pod, pod_dir: &Path) -> Result<(), SetupError> {
        if containers(pod)
            .iter()
            .all(|(_, it)| requests(it).next().is_none())
        {
            return Ok(());
        }
        let uid = pod.metadata.uid();
        let file = pod_dir.join(FILE);
        let known = self.pods.lock().get(uid).cloned();
        let mut all = match known {
            Some(all) if all.iter().any(|it| it.edits().is_some()) => all,
            // The pod has no devices yet, or no container has used its recorded devices since the last boot. In the
            // second case the devices are chosen anew unless all are healthy, so that a card that was replaced does not
            // block the pod.
            known => {
                let _alone = self.choosing.lock().await;
                // Use the same snapshot of the device plugins' resources to check the health of the recorded devices
                // and to choose new ones. Otherwise a plugin that registers between the two steps could make the pod
                // lose its recorded devices.
                let resources = self.plugins.subscribe().borrow().clone();
                let all = match known.filter(|all| all.iter().all(|it| is_healthy(&resources, it)))
                {
                    Some(all) => all,
                    None => self.choose(pod, &resources).await?,
                };
                self.keep(uid, &file, &all).await?;
                all
            }
        };
        while let Some(next) = all.iter_mut().find(|it| it.edits().is_none()) {
            let mut plugin = self.plugins.connection(&next.resource)?;
            let request = AllocateRequest {
                containers: vec![DeviceIds {
                    ids: next.ids.clone(),
                }],
            };
            let call = async {
                let response = plugin.client.allocate(request).await?.into_inner();
                response
                    .containers
                    .into_iter()
                    .next()
                    .ok_or_else(|| Status::unknown("the response is empty"))
            };
            let edits = call.await.map_err(failed(&next.resource, "Allocate"))?;
            next.edits = Some(ThisBoot::new(edits.into()));
            next.needs_pre_start = plugin.options.pre_start_required;
            self.keep(uid, &file, &all).await?;
        }
        Ok(())
    }

    /// Frees the pod's devices. Plugins are not told: the protocol has no such call.
    pub fn release(&self, pod_uid: &str, pod_dir: &Path) -> Result<(), SetupError> {
        if self.pods.lock().contains_key(pod_uid) {
            ignore_absent(std::fs::remove_file(pod_dir.join(FILE)))?;
            self.pods.lock().remove(pod_uid);
        }
        Ok(())
    }

    /// Calls `PreStartContainer` on those of the container's device plugins that require it. Returns the edits that the
    /// container's OCI configuration needs for its devices.
    pub(super) async fn before_start(
        &self,
        pod_uid: &str,
        container: &str,
    ) -> Result<Vec<Edits>, SetupError> {
        let mut all = Vec::new();
        for allocation in self.of(pod_uid, container) {
            let resource = &allocation.resource;
            all.push(
                allocation.edits().ok_or_else(|| {
                    SetupError::Pending(format!("{resource} is not allocated yet"))
                })?,
            );
            if allocation.needs_pre_start {
                let mut client = self.plugins.connection(resource)?.client;
                let call = client.pre_start_container(PreStartContainerRequest {
                    ids: allocation.ids,
                });
                within(PRE_START_TIMEOUT, call)
                    .await
                    .map_err(failed(resource, "PreStartContainer"))?;
            }
        }
        Ok(all)
    }

    async fn keep(&self, pod_uid: &str, file: &Path, all: &[Allocation]) -> Result<(), SetupError> {
        // Update the map before writing the file, so that `release` also removes a file whose write has failed half
        // way.
        self.pods.lock().insert(pod_uid.to_owned(), all.to_vec());
        save(file, &all).await
    }

    /// Chooses free devices for all containers of the pod. It chooses all or none, so that two pods cannot hold each
    /// other's missing devices.
    async fn choose(
        &self,
        pod: &Pod,
        resources: &Resources,
    ) -> Result<Vec<Allocation>, SetupError> {
        let mut chosen: Vec<Allocation> = Vec::new();
        // The devices of init containers can be reused, because an init container has ended when the next container
        // starts.
        let mut reusable: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (kind, container) in containers(pod) {
            for (name, count) in requests(&container) {
                let Some(resource) = resources.get(name).filter(|_| !is_claimed(pod, name)) else {
                    continue;
                };
                let mut free: BTreeSet<_> = resource.healthy().cloned().collect();
                let others: Vec<_> = self
                    .pods
                    .lock()
                    .iter()
                    .filter(|it| it.0 != pod.metadata.uid())
                    .flat_map(|it| it.1.clone())
                    .collect();
                for taken in others
                    .iter()
                    .chain(&chosen)
                    .filter(|it| it.resource == *name)
                {
                    free.retain(|id| !taken.ids.contains(id));
                }
                let reusable = reusable.entry(name.clone()).or_default();
                let ids = self
                    .pick(
                        name,
                        count,
                        reusable.iter().take(count).cloned().collect(),
                        free,
                    )
                    .await?;
                match kind {
                    ContainerKind::Init => reusable.extend(ids.clone()),
                    _ => reusable.retain(|id| !ids.contains(id)),
                }
                let container = container.name.clone();
                let resource = name.clone();
                chosen.push(Allocation {
                    container,
                    resource,
                    ids,
                    edits: None,
                    needs_pre_start: false,
                });
            }
        }
        Ok(chosen)
    }

    /// Fills the device list `ids` up to `count` from `free`, first with the devices that the plugin of the resource
    /// `name` prefers.
    async fn pick(
        &self,
        name: &str,
        count: usize,
        mut ids: Vec<String>,
        mut free: BTreeSet<String>,
    ) -> Result<Vec<String>, SetupError> {
        let mut plugin = self.plugins.connection(name)?;
        let missing = count - ids.len();
        if free.len() < missing {
            let message = format!(
                "the pod needs {missing} more of {name}, and the node has {} healthy and free",
                free.len()
            );
            return Err(SetupError::Pending(message));
        }
        if missing > 0 && plugin.options.get_preferred_allocation_available {
            let containers = vec![preferred_allocation_request::Container {
                available: ids.iter().chain(&free).cloned().collect(),
                must_include: ids.clone(),
                size: i32::try_from(count).unwrap_or(i32::MAX),
            }];
            let call = plugin
                .client
                .get_preferred_allocation(PreferredAllocationRequest { containers });
            let response = within(PREFERENCE_TIMEOUT, call)
                .await
                .map_err(failed(name, "GetPreferredAllocation"))?;
            let preferred = response
                .into_inner()
                .containers
                .into_iter()
                .flat_map(|it| it.ids);
            ids.extend(preferred.filter(|id| free.remove(id)).take(missing));
        }
        ids.extend(free.into_iter().take(count - ids.len()));
        Ok(ids)
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = tonic::Result<T>>,
) -> tonic::Result<T> {
    let late = || Status::deadline_exceeded(format!("no answer within {} s", limit.as_secs()));
    tokio::time::timeout(limit, call)
        .await
        .map_err(|_| late())?
}

fn failed(resource: &str, method: &str) -> impl FnOnce(Status) -> SetupError {
    SetupError::plugin(format!(
        "the device plugin for {resource} failed ({method})"
    ))
}

fn is_healthy(resources: &Resources, allocation: &Allocation) -> bool {
    resources.get(&allocation.resource).is_some_and(|resource| {
        allocation
            .ids
            .iter()
            .all(|id| resource.healthy().any(|healthy| healthy == id))
    })
}
