//! Which nodes can serve a pod's claims: node affinity, free volumes, topology, capacity, attach limits and
//! ReadWriteOncePod. Pods without claims never get here.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_api::rules::quantity;
use corten_api::rules::selector::{LabelMap, selects};
use corten_api::rules::storage::volume::NodeAffinity;
use corten_api::rules::storage::{self, NO_PROVISIONER, claim, format_size, local, volume};
use corten_client::ObjectName;
use corten_client::message::shortened;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};

use super::{Binding, PodClaim, Storage};
use crate::core::cluster::Cluster;
use crate::core::node::NodeInfo;
use crate::core::pod::PodInfo;

/// Why a node cannot serve a pod's claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A claim is missing or not ready, whatever the node.
    Claim(Arc<str>),
    Affinity,
    NoVolume,
    /// Too little capacity; for local volumes with the needed and the free bytes.
    NoSpace(Option<(i64, i64)>),
    Limit,
    /// The node lacks a driver that has `preventPodSchedulingIfMissing`. Has the message.
    NoDriver(Arc<str>),
    /// Another pod uses a ReadWriteOncePod claim.
    InUse,
}

/// The result of the filter for all nodes, computed once per attempt.
#[derive(Clone, Debug)]
pub struct Verdicts {
    by_slot: Vec<Option<Conflict>>,
    single_pod: Vec<ObjectName>,
    /// The placed pods that use one of `single_pod`.
    rivals: i64,
}

/// A pod's claims, resolved.
pub(super) struct Demand<'a> {
    pub(super) storage: &'a Storage,
    pod: &'a PodInfo,
    bound: Vec<NodeAffinity>,
    /// The drivers that a node must have.
    drivers: Vec<&'a str>,
    /// The drivers of all claims. Only their limits can be exceeded, and a node may list any number of others.
    used_drivers: HashSet<&'a str>,
    /// Smallest first, so that a small claim does not leave a large one without its volume.
    unbound: Vec<Unbound<'a>>,
    /// The bytes of local volumes that are being provisioned, by node.
    promised: HashMap<&'a str, i128>,
}

struct Unbound<'a> {
    claim: &'a Arc<PersistentVolumeClaim>,
    class: &'a StorageClass,
    /// The existing volumes that fit, best first.
    candidates: Vec<(&'a Arc<PersistentVolume>, NodeAffinity)>,
    /// A volume is reserved for the claim, so no other may be chosen or provisioned.
    reserved: bool,
}

impl Conflict {
    /// The text in the summary; tools match upstream's.
    pub fn text(&self) -> &str {
        match self {
            Self::Claim(text) | Self::NoDriver(text) => text,
            Self::Affinity => "node(s) didn't match PersistentVolume's node affinity",
            Self::NoVolume => "node(s) didn't find available persistent volumes to bind",
            Self::NoSpace(_) => "node(s) did not have enough free storage",
            Self::Limit => "node(s) exceed max volume count",
            Self::InUse => {
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod"
            }
        }
    }

    /// The text in the per-node details.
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
            Self::NoVolume => "no volume".to_owned(),
            Self::NoDriver(_) => "no CSI driver".to_owned(),
            Self::Limit => "too many volumes".to_owned(),
        }
    }
}

impl Verdicts {
    /// `None` for a pod without claims.
    pub fn of(cluster: &Cluster, pod: &PodInfo) -> Option<Self> {
        pod.claims.first()?;
        let by_slot = match Demand::of(&cluster.storage, pod) {
            Ok(demand) => cluster
                .nodes
                .iter()
                .map(|node| demand.on(node).err())
                .collect(),
            Err(text) => vec![Some(Conflict::Claim(text.into())); cluster.nodes.len()],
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
        let mut verdicts = Self {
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

    /// Why the pod cannot go to a node, if so.
    pub fn check(&self, slot: usize) -> Option<Conflict> {
        self.by_slot[slot]
            .clone()
            .or((self.rivals > 0).then_some(Conflict::InUse))
    }

    /// Simulates adding (1) or removing (-1) another pod.
    pub fn adjust(&mut self, other: &PodInfo, by: i64) {
        if other
            .claims
            .iter()
            .any(|it| self.single_pod.contains(&it.name))
        {
            self.rivals += by;
        }
    }
}

/// How the pod's unbound claims are served on a node that passed the filter.
pub fn bindings(cluster: &Cluster, pod: &PodInfo, slot: usize) -> Vec<Binding> {
    let demand = pod
        .claims
        .first()
        .and_then(|_| Demand::of(&cluster.storage, pod).ok());
    demand
        .and_then(|it| it.on(cluster.node(slot)).ok())
        .unwrap_or_default()
}

impl<'a> Demand<'a> {
    pub(super) fn of(storage: &'a Storage, pod: &'a PodInfo) -> Result<Self, String> {
        let (mut bound, mut unbound) = (Vec::new(), Vec::new());
        for used in &pod.claims {
            let claim = usable_claim(storage, pod, used)?;
            if let Some(name) = claim::bound_volume(claim) {
                let missing = || {
                    format!(
                        "persistentvolumeclaim {:?} bound to non-existent persistentvolume {:?}",
                        used.name.name,
                        shortened(name)
                    )
                };
                bound.push(NodeAffinity::of(
                    storage.volumes.get(name).ok_or_else(missing)?,
                ));
                continue;
            }
            let class = storage.class_of(claim).filter(|it| {
                storage::waits_for_consumer(claim, it) && claim::volume_name(claim).is_none()
            });
            let class = class.ok_or("pod has unbound immediate PersistentVolumeClaims")?;
            unbound.push(Unbound::new(storage, claim, class));
        }
        unbound.sort_by_key(|it| claim::requested(it.claim));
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
            pod,
            bound,
            unbound,
            promised,
            used_drivers: pod
                .claims
                .iter()
                .filter_map(|it| driver_of(storage, it))
                .collect(),
            drivers: pod
                .claims
                .iter()
                .filter_map(|it| required_driver(storage, it))
                .collect(),
        })
    }

    pub(super) fn has_unbound(&self) -> bool {
        !self.unbound.is_empty()
    }

    pub(super) fn on(&self, node: &NodeInfo) -> Result<Vec<Binding>, Conflict> {
        let (name, labels) = (
            node.name.as_str(),
            &node.spec.as_ref().ok_or(Conflict::Affinity)?.labels,
        );
        if !self
            .bound
            .iter()
            .all(|affinity| affinity.matches(name, labels))
        {
            return Err(Conflict::Affinity);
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
                Some(selected) if selected == name => {}
                None if found.is_some() => {}
                None if provisions && class.provisioner == local::DRIVER => {
                    if let Some(cause) = local::unsupported(claim, class) {
                        return Err(Conflict::Claim(cause.into()));
                    }
                    local_bytes = local_bytes.saturating_add(local::needed(claim, class));
                    self.check_pool(name, local_bytes)?;
                }
                None if provisions => self.check_capacity(claim, class, labels)?,
                _ => return Err(Conflict::NoVolume),
            }
            bindings.push(Binding {
                claim: Arc::clone(claim),
                volume: found.map(|(it, _)| Arc::clone(it)),
            });
        }
        self.check_drivers(name)?;
        self.check_limits(node)?;
        Ok(bindings)
    }

    fn check_drivers(&self, node: &str) -> Result<(), Conflict> {
        let is_installed = |name: &str| {
            self.storage
                .nodes
                .get(node)
                .is_some_and(|it| it.spec.drivers.iter().any(|it| it.name == name))
        };
        match self.drivers.iter().find(|name| !is_installed(name)) {
            Some(name) => Err(Conflict::NoDriver(
                format!("{name} CSI driver is not installed on the node").into(),
            )),
            None => Ok(()),
        }
    }

    /// In bytes; `None` if the node offers no local volumes.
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

    /// Only drivers that publish their capacity are checked.
    fn check_capacity(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        labels: &LabelMap,
    ) -> Result<(), Conflict> {
        let driver = self.storage.drivers.get(&class.provisioner);
        let fits = driver.is_none_or(|it| it.spec.storage_capacity != Some(true))
            || self.fitting(claim, class, labels).next().is_some();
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
        self.storage.capacities.values().filter(move |it| {
            let largest = it.maximum_volume_size.as_ref().or(it.capacity.as_ref());
            class.metadata.name.as_ref() == Some(&it.storage_class_name)
                && it
                    .node_topology
                    .as_ref()
                    .is_some_and(|nodes| selects(nodes, Some(labels)))
                && largest.and_then(|size| quantity::whole(&size.0))
                    >= Some(claim::requested(claim))
        })
    }

    /// Counts distinct volumes, including those that no pod uses but that are not detached yet.
    fn check_limits(&self, node: &NodeInfo) -> Result<(), Conflict> {
        let storage = self.storage;
        for driver in storage
            .nodes
            .get(&node.name)
            .iter()
            .flat_map(|it| &it.spec.drivers)
            .filter(|it| self.used_drivers.contains(it.name.as_str()))
        {
            let Some(limit) = driver
                .allocatable
                .as_ref()
                .and_then(|it| usize::try_from(it.count?).ok())
            else {
                continue;
            };
            let handle = |name: &str| {
                let source = volume::csi(storage.volumes.get(name)?)?;
                (source.driver == driver.name).then_some(&source.volume_handle)
            };
            let identity = |used: &PodClaim| {
                let claim = storage.claims.get(&used.name)?;
                match claim::volume_name(claim) {
                    Some(name) => handle(name),
                    None => storage
                        .class_of(claim)
                        .filter(|it| it.provisioner == driver.name)
                        .and(claim.metadata.uid.as_ref()),
                }
            };
            let mut volumes: HashSet<&String> = node
                .pods
                .values()
                .flat_map(|it| &it.claims)
                .filter_map(identity)
                .collect();
            volumes.extend(
                storage
                    .attached
                    .get(&node.name)
                    .into_iter()
                    .flatten()
                    .filter_map(|name| handle(name)),
            );
            let before = volumes.len();
            volumes.extend(self.pod.claims.iter().filter_map(identity));
            if volumes.len() > before.max(limit) {
                return Err(Conflict::Limit);
            }
        }
        Ok(())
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

/// Whether the binder creates a local volume on the claim's selected node, or has done so. A user can write that annotation
/// too, and a claim that stays pending would hold the node's pool for good.
fn is_provisioned_on_selected_node(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    class.provisioner == local::DRIVER
        && claim.metadata.deletion_timestamp.is_none()
        && claim::data_source(claim).is_none()
        && (claim::volume_name(claim).is_none()
            || claim::bound_volume(claim).is_some_and(|it| it == claim::provisioned_name(claim)))
        && local::unsupported(claim, class).is_none()
}

fn driver_of<'a>(storage: &'a Storage, used: &PodClaim) -> Option<&'a str> {
    let claim = storage.claims.get(&used.name)?;
    let name = match claim::volume_name(claim) {
        Some(name) => &volume::csi(storage.volumes.get(name)?)?.driver,
        None => &storage.class_of(claim)?.provisioner,
    };
    Some(name.as_str())
}

fn required_driver<'a>(storage: &'a Storage, used: &PodClaim) -> Option<&'a str> {
    let name = driver_of(storage, used)?;
    storage
        .drivers
        .get(name)?
        .spec
        .prevent_pod_scheduling_if_missing?
        .then_some(name)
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
        Some(it) if it.metadata.deletion_timestamp.is_some() => {
            Err(format!("persistentvolumeclaim {name:?} is being deleted"))
        }
        Some(it) if used.ephemeral => claim::check_owner(it, &pod.name, &pod.uid).map(|()| it),
        Some(it) => Ok(it),
    }
}
