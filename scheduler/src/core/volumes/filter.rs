//! The scheduler's filter for which nodes can serve a pod's volumes: disks and ReadWriteOncePod claims in use, attach
//! limits, node affinity, free volumes, topology, capacity and zone labels. It is skipped for pods without claims or
//! disks.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_api::rules::selector::{LabelMap, selects};
use corten_api::rules::storage::volume::NodeAffinity;
use corten_api::rules::storage::{self, NO_PROVISIONER, claim, format_size, local, volume, zone};
use corten_api::rules::{ClaimPhase, quantity};
use corten_client::ObjectName;
use corten_client::message::shortened;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSINodeDriver, CSIStorageCapacity, StorageClass};

use super::{Binding, PodClaim, Storage};
use crate::core::cluster::Cluster;
use crate::core::node::{NodeInfo, Site};
use crate::core::pod::PodInfo;
use crate::core::profile::{Plugin, Plugins};

/// Why a node cannot serve a pod's claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A PersistentVolumeClaim is missing or not ready, which rules out every node. The text describes the problem.
    Claim(Arc<str>),
    Affinity,
    /// The node lies outside the zones or regions in the labels of a bound volume.
    Zone,
    /// Another pod on the node uses a disk that the pod names without a claim.
    Disk,
    NoVolume,
    /// The node has too little storage capacity. For local volumes, the values are the needed and the free bytes.
    NoSpace(Option<(i64, i64)>),
    Limit,
    /// The node lacks a CSI driver that has `preventPodSchedulingIfMissing`. The value is the message for the user.
    NoDriver(Arc<str>),
    /// Another pod uses a ReadWriteOncePod claim.
    InUse,
}

/// The result of the volume filter for one pod on all nodes, computed once per scheduling attempt.
#[derive(Clone, Debug)]
pub struct Verdicts {
    /// For each node slot, the volume conflicts that do not depend on the node's pods: one for the bound claims and one
    /// for the unbound claims.
    by_slot: Vec<[Option<Conflict>; 2]>,
    /// The CSI drivers of the pod's volumes that have `preventPodSchedulingIfMissing`, so that a node must have them.
    required_drivers: Vec<String>,
    /// The CSI drivers of all of the pod's claims. Only their attach limits are checked, because a node may list any
    /// number of other drivers.
    used_drivers: HashSet<String>,
    single_pod: Vec<ObjectName>,
    /// The number of placed pods that use one of this pod's ReadWriteOncePod claims (`single_pod`).
    rivals: i64,
}

/// A pod's PersistentVolumeClaims, resolved to their bound volumes or to the volumes that they could get.
pub(super) struct Demand<'a> {
    pub(super) storage: &'a Storage,
    bound: Vec<(&'a PersistentVolume, NodeAffinity)>,
    /// The pod's unbound claims. Claims with a selected node come first. The others are sorted by size, smallest first,
    /// so that a small claim does not leave a large one without its volume.
    unbound: Vec<Unbound<'a>>,
    /// The bytes of local volumes that are being provisioned, by node.
    promised: HashMap<&'a str, i128>,
}

struct Unbound<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    class: &'a StorageClass,
    /// The existing PersistentVolumes that match the claim, best first, each with its node affinity.
    candidates: Vec<(&'a Arc<PersistentVolume>, NodeAffinity)>,
    /// Whether a volume is already reserved for the claim, so that no other volume may be chosen or provisioned.
    reserved: bool,
}

impl Conflict {
    /// The text for this conflict in the summary of an unschedulable pod's message. It equals upstream's text, because
    /// tools match on it.
    pub fn text(&self) -> &str {
        match self {
            Self::Claim(text) | Self::NoDriver(text) => text,
            Self::Affinity => "node(s) didn't match PersistentVolume's node affinity",
            Self::Zone => "node(s) had no available volume zone",
            Self::Disk => "node(s) had no available disk",
            Self::NoVolume => "node(s) didn't find available persistent volumes to bind",
            Self::NoSpace(_) => "node(s) did not have enough free storage",
            Self::Limit => "node(s) exceed max volume count",
            Self::InUse => {
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod"
            }
        }
    }

    /// The text for this conflict in the per-node details of an unschedulable pod's message.
    pub fn detail(&self) -> String {
        match self {
            Self::NoSpace(Some((needed, free))) => format!(
                "storage wants {}, free {}",
                format_size(*needed),
                format_size(*free)
            ),
            Self::NoSpace(None) => "storage capacity".to_owned(),
            Self::Claim(_) | Self::InUse => "claim".to_owned(),
            Self::Affinity => "volume node affinity".to_owned(),
            Self::Zone => "volume zone".to_owned(),
            Self::Disk => "disk in use".to_owned(),
            Self::NoVolume => "no volume".to_owned(),
            Self::NoDriver(_) => "no CSI driver".to_owned(),
            Self::Limit => "too many volumes".to_owned(),
        }
    }
}

impl Verdicts {
    /// Checks the pod's volumes against all nodes. `None` for a pod without claims and disks, and for a profile without
    /// VolumeBinding, which has no other filter for volumes either.
    pub fn of(cluster: &Cluster, pod: &PodInfo) -> Option<Self> {
        let filters = pod.profile.filters;
        if (pod.claims.is_empty() && pod.disks.is_empty()) || !filters.has(Plugin::VolumeBinding) {
            return None;
        }
        let by_slot = match Demand::of(&cluster.storage, pod) {
            Ok(demand) => cluster
                .nodes
                .iter()
                .map(|node| demand.conflicts(node, filters))
                .collect(),
            Err(text) => vec![[Some(Conflict::Claim(text.into())), None]; cluster.nodes.len()],
        };
        let names = pod.claims.iter().map(|it| &it.name);
        let single_pod = names
            .filter(|name| {
                cluster
                    .storage
                    .claims
                    .get(*name)
                    .is_some_and(|it| claim::is_single_pod(it))
            })
            .cloned()
            .collect();
        let drivers = pod
            .claims
            .iter()
            .filter_map(|used| Some(attachable(&cluster.storage, used)?.0.to_owned()));
        let is_required =
            |name: &String| {
                cluster.storage.drivers.get(name).is_some_and(|driver| {
                    driver.spec.prevent_pod_scheduling_if_missing == Some(true)
                })
            };
        let mut verdicts = Self {
            required_drivers: drivers.clone().filter(is_required).collect(),
            used_drivers: drivers.collect(),
            by_slot,
            single_pod,
            rivals: 0,
        };
        if !verdicts.single_pod.is_empty() {
            for other in cluster.nodes.iter().flat_map(|node| node.pods.values()) {
                verdicts.adjust(other, 1);
            }
        }
        Some(verdicts)
    }

    /// Why the pod's volumes keep it off the node in `site`, or `None` if they do not. The checks run in the order of
    /// upstream's filters.
    pub(in crate::core) fn check(
        &self,
        pod: &PodInfo,
        site: Site<'_>,
        storage: &Storage,
    ) -> Option<Conflict> {
        let applies = |plugin| pod.profile.filters.has(plugin);
        let restriction = || self.restriction(pod, site);
        let limit = || self.limit(pod, site, storage);
        applies(Plugin::VolumeRestrictions)
            .then(restriction)
            .flatten()
            .or_else(|| applies(Plugin::NodeVolumeLimits).then(limit).flatten())
            .or_else(|| self.lasting(site.slot).next().cloned())
    }

    /// The conflict with other pods that use the same disk or ReadWriteOncePod claim, if any.
    fn restriction(&self, pod: &PodInfo, site: Site<'_>) -> Option<Conflict> {
        if !pod.disks.is_empty()
            && site
                .pods()
                .flat_map(|other| &other.disks)
                .any(|disk| disk.conflicts(&pod.disks))
        {
            return Some(Conflict::Disk);
        }
        (self.rivals > 0 || site.nominees.iter().any(|nominee| self.is_rival(nominee)))
            .then_some(Conflict::InUse)
    }

    /// The conflict with the node's CSI drivers, if one is missing or has reached its attach limit.
    fn limit(&self, pod: &PodInfo, site: Site<'_>, storage: &Storage) -> Option<Conflict> {
        let installed = storage
            .nodes
            .get(&site.node.name)
            .map_or(&[][..], |node| &node.spec.drivers);
        if let Some(name) = self
            .required_drivers
            .iter()
            .find(|name| installed.iter().all(|driver| driver.name != **name))
        {
            return Some(Conflict::NoDriver(
                format!("{name} CSI driver is not installed on the node").into(),
            ));
        }
        let is_full = |driver: &CSINodeDriver| {
            self.used_drivers.contains(&driver.name) && exceeds_limit(storage, pod, site, driver)
        };
        installed.iter().any(is_full).then_some(Conflict::Limit)
    }

    /// The volume conflicts on the node in `slot` that remain whichever pods leave that node.
    pub(in crate::core) fn lasting(&self, slot: usize) -> impl Iterator<Item = &Conflict> {
        self.by_slot[slot].iter().flatten()
    }

    /// Updates the count of pods that use this pod's ReadWriteOncePod claims, as if `other` were added (`by` is 1) or
    /// removed (`by` is -1).
    pub fn adjust(&mut self, other: &PodInfo, by: i64) {
        if self.is_rival(other) {
            self.rivals += by;
        }
    }

    fn is_rival(&self, other: &PodInfo) -> bool {
        other
            .claims
            .iter()
            .any(|used| self.single_pod.contains(&used.name))
    }
}

/// Chooses an existing volume or provisioning for each unbound claim of the pod, on the node in `slot`. That node must
/// have passed the filter.
pub fn bindings(cluster: &Cluster, pod: &PodInfo, slot: usize) -> Vec<Binding> {
    let demand = pod
        .claims
        .first()
        .filter(|_| pod.profile.filters.has(Plugin::VolumeBinding))
        .and_then(|_| Demand::of(&cluster.storage, pod).ok());
    demand
        .and_then(|it| it.on(cluster.node(slot)).ok())
        .unwrap_or_default()
}

impl<'a> Demand<'a> {
    pub(super) fn of(storage: &'a Storage, pod: &'a PodInfo) -> Result<Self, String> {
        // Missing claims are checked first and missing volumes last, because upstream reports several faults in that
        // order.
        let missing = pod
            .claims
            .iter()
            .filter(|used| !used.ephemeral && !storage.claims.contains_key(&used.name));
        let claims: Vec<_> = missing
            .chain(&pod.claims)
            .map(|used| usable_claim(storage, pod, used))
            .collect::<Result<_, _>>()?;
        let mut unbound = Vec::new();
        for &claim in claims
            .iter()
            .filter(|claim| claim::bound_volume(claim).is_none())
        {
            let class = storage.class_of(claim).filter(|class| {
                storage::waits_for_consumer(claim, class) && claim::volume_name(claim).is_none()
            });
            let class = class.ok_or("pod has unbound immediate PersistentVolumeClaims")?;
            unbound.push(Unbound::new(storage, claim, class));
        }
        unbound.sort_by_key(|unbound| {
            claim::selected_node(unbound.claim)
                .is_none()
                .then(|| claim::requested(unbound.claim))
        });
        let mut bound = Vec::new();
        for name in claims.iter().filter_map(|claim| claim::bound_volume(claim)) {
            let volume = storage
                .volumes
                .get(name)
                .ok_or_else(|| format!("persistentvolume {:?} not found", shortened(name)))?;
            bound.push((&**volume, NodeAffinity::of(volume)));
        }
        let mut promised = HashMap::new();
        for claim in storage
            .provisioning
            .iter()
            .filter_map(|name| storage.claims.get(name))
        {
            let class = storage
                .class_of(claim)
                .filter(|it| is_provisioned_on_selected_node(claim, it));
            if let Some((node, class)) = claim::selected_node(claim).zip(class) {
                *promised.entry(node).or_default() += i128::from(local::needed(claim, class));
            }
        }
        Ok(Self {
            storage,
            bound,
            unbound,
            promised,
        })
    }

    pub(super) fn has_unbound(&self) -> bool {
        !self.unbound.is_empty()
    }

    /// Two conflicts of the node, each `None` if there is none: why it cannot serve the pod's bound claims, and why it
    /// cannot serve the unbound claims.
    fn conflicts(&self, node: &NodeInfo, filters: Plugins) -> [Option<Conflict>; 2] {
        let Some(spec) = &node.spec else {
            return [Some(Conflict::Affinity), None];
        };
        let of_unbound = self.on(node).err();
        let of_bound = if !self
            .bound
            .iter()
            .all(|(_, affinity)| affinity.matches(&node.name, &spec.labels))
        {
            Some(Conflict::Affinity)
        } else if of_unbound.is_none()
            && filters.has(Plugin::VolumeZone)
            && !self
                .bound
                .iter()
                .all(|(volume, _)| zone::contains(volume, &spec.labels))
        {
            Some(Conflict::Zone)
        } else {
            None
        };
        [of_bound, of_unbound]
    }

    /// Chooses an existing volume or provisioning for each unbound claim on `node`, or returns why that is impossible.
    pub(super) fn on(&self, node: &NodeInfo) -> Result<Vec<Binding>, Conflict> {
        let name = node.name.as_str();
        let labels = &node.spec.as_ref().ok_or(Conflict::Affinity)?.labels;
        if self
            .unbound
            .iter()
            .filter_map(|unbound| claim::selected_node(unbound.claim))
            .any(|selected| selected != name)
        {
            return Err(Conflict::NoVolume);
        }
        let mut bindings: Vec<Binding> = Vec::new();
        let mut local_bytes = 0_i64;
        for Unbound {
            claim,
            class,
            candidates,
            reserved,
        } in &self.unbound
        {
            let taken = |volume| {
                bindings
                    .iter()
                    .flat_map(|it| &it.volume)
                    .any(|it| Arc::ptr_eq(it, volume))
            };
            let found = candidates
                .iter()
                .find(|(volume, affinity)| affinity.matches(name, labels) && !taken(*volume));
            let provisions = !reserved
                && class.provisioner != NO_PROVISIONER
                && storage::allows_topology(class, labels);
            match claim::selected_node(claim) {
                // A claim for a local volume that already has a selected node needs no capacity check, because its
                // space is already reserved in that node's storage pool.
                Some(_) if class.provisioner == local::DRIVER => {}
                None if found.is_some() => {}
                None if provisions && class.provisioner == local::DRIVER => {
                    if let Some(cause) = local::unsupported(claim, class) {
                        return Err(Conflict::Claim(cause.into()));
                    }
                    local_bytes = local_bytes.saturating_add(local::needed(claim, class));
                    self.check_pool(name, local_bytes)?;
                }
                _ if provisions => self.check_capacity(claim, class, labels)?,
                _ => return Err(Conflict::NoVolume),
            }
            bindings.push(Binding {
                claim: Arc::clone(claim),
                volume: found.map(|(it, _)| Arc::clone(it)),
            });
        }
        Ok(bindings)
    }

    /// The free bytes in the node's pool for local volumes. `None` if the node offers no local volumes.
    pub(super) fn free_in_pool(&self, node: &str) -> Option<i64> {
        let (pool, size) = self
            .storage
            .nodes
            .get(node)
            .and_then(|it| local::pool(it))?;
        let taken: i128 = self
            .storage
            .reserved
            .get(pool)
            .into_iter()
            .chain(self.promised.get(node))
            .sum();
        Some(i64::try_from(i128::from(size) - taken).unwrap_or(0).max(0))
    }

    fn check_pool(&self, node: &str, needed: i64) -> Result<(), Conflict> {
        let free = self.free_in_pool(node).ok_or(Conflict::NoSpace(None))?;
        if needed <= free {
            Ok(())
        } else {
            Err(Conflict::NoSpace(Some((needed, free))))
        }
    }

    /// Whether the CSI driver of `class` has `storageCapacity: true`, so that its CSIStorageCapacity objects must be
    /// checked.
    pub(super) fn publishes_capacity(&self, class: &StorageClass) -> bool {
        self.storage
            .drivers
            .get(&class.provisioner)
            .is_some_and(|driver| driver.spec.storage_capacity == Some(true))
    }

    /// Fails if no CSIStorageCapacity has room for the claim on a node with these labels. Always passes for a driver
    /// that does not publish its capacity.
    fn check_capacity(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        labels: &LabelMap,
    ) -> Result<(), Conflict> {
        let fits =
            !self.publishes_capacity(class) || self.fitting(claim, class, labels).next().is_some();
        if fits {
            Ok(())
        } else {
            Err(Conflict::NoSpace(None))
        }
    }

    /// The published capacities that have room for a claim on a node with these labels.
    pub(super) fn fitting(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        labels: &LabelMap,
    ) -> impl Iterator<Item = &Arc<CSIStorageCapacity>> {
        self.storage.capacities.values().filter(move |capacity| {
            let largest = capacity
                .maximum_volume_size
                .as_ref()
                .or(capacity.capacity.as_ref());
            class.metadata.name.as_ref() == Some(&capacity.storage_class_name)
                && capacity
                    .node_topology
                    .as_ref()
                    .is_some_and(|nodes| selects(nodes, Some(labels)))
                && largest.and_then(|size| quantity::whole(&size.0))
                    >= Some(claim::requested(claim))
        })
    }
}

impl<'a> Unbound<'a> {
    fn new(
        storage: &'a Storage,
        claim: &'a Arc<PersistentVolumeClaim>,
        class: &'a StorageClass,
    ) -> Self {
        let mut ranked = Vec::new();
        if claim::selected_node(claim).is_none() {
            ranked.extend(
                storage
                    .volumes
                    .values()
                    .filter_map(|it| Some((volume::rank(it, claim)?, it))),
            );
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let reserved = ranked
            .first()
            .is_some_and(|(_, best)| volume::refers_to(best, claim));
        if reserved {
            ranked.truncate(1);
        }
        let candidates = ranked
            .into_iter()
            .map(|(_, it)| (it, NodeAffinity::of(it)))
            .collect();
        Self {
            claim,
            class,
            candidates,
            reserved,
        }
    }
}

/// Whether the volume binder will create a local volume on the claim's selected node, or has done so. The selected-node
/// annotation is not proof, because a user can write it too, and a claim that stays pending would then hold space in
/// the node's pool for good.
fn is_provisioned_on_selected_node(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    class.provisioner == local::DRIVER
        && claim.metadata.deletion_timestamp.is_none()
        && claim::data_source(claim).is_none()
        && (claim::volume_name(claim).is_none()
            || claim::bound_volume(claim).is_some_and(|it| it == claim::provisioned_name(claim)))
        && local::unsupported(claim, class).is_none()
}

/// Whether the pod adds volumes beyond a driver's attach limit. Volumes that no pod uses count until they are detached.
fn exceeds_limit(storage: &Storage, pod: &PodInfo, site: Site<'_>, driver: &CSINodeDriver) -> bool {
    let Some(limit) = driver
        .allocatable
        .as_ref()
        .and_then(|allocatable| usize::try_from(allocatable.count?).ok())
    else {
        return false;
    };
    let is_of_driver = |(name, _): &(&str, &str)| *name == driver.name;
    let attached = storage
        .attached
        .get(&site.node.name)
        .into_iter()
        .flat_map(|by_attachment| by_attachment.values())
        .filter_map(|name| handle(storage.volumes.get(name)?));
    let in_use = site
        .pods()
        .flat_map(|other| &other.claims)
        .filter_map(|used| attachable(storage, used));
    let mut volumes: HashSet<_> = attached.chain(in_use).filter(is_of_driver).collect();
    let before = volumes.len();
    volumes.extend(
        pod.claims
            .iter()
            .filter_map(|used| attachable(storage, used))
            .filter(is_of_driver),
    );
    volumes.len() > before.max(limit)
}

/// The driver and the handle of a claim's volume. Until the volume is known, the claim's class and UID stand in for them.
fn attachable<'a>(storage: &'a Storage, used: &PodClaim) -> Option<(&'a str, &'a str)> {
    let claim = storage.claims.get(&used.name)?;
    match claim::volume_name(claim).and_then(|name| storage.volumes.get(name)) {
        Some(volume) => handle(volume),
        None => Some((
            &storage.class_of(claim)?.provisioner,
            claim.metadata.uid.as_deref()?,
        )),
    }
}

/// The driver and the handle of a CSI volume.
fn handle(volume: &PersistentVolume) -> Option<(&str, &str)> {
    volume::csi(volume).map(|source| (&*source.driver, &*source.volume_handle))
}

fn usable_claim<'a>(
    storage: &'a Storage,
    pod: &PodInfo,
    used: &PodClaim,
) -> Result<&'a Arc<PersistentVolumeClaim>, String> {
    let name = &used.name.name;
    match storage.claims.get(&used.name) {
        None if used.ephemeral => Err(format!(
            "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
        )),
        None => Err(format!(
            "persistentvolumeclaim {:?} not found",
            shortened(name)
        )),
        Some(lost) if claim::phase(lost) == ClaimPhase::Lost => Err(format!(
            "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {:?}",
            shortened(claim::volume_name(lost).unwrap_or_default())
        )),
        Some(it) if it.metadata.deletion_timestamp.is_some() => {
            Err(format!("persistentvolumeclaim {name:?} is being deleted"))
        }
        Some(it) if used.ephemeral => claim::check_owner(it, &pod.name, &pod.uid).map(|()| it),
        Some(it) => Ok(it),
    }
}
