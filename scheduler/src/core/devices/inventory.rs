//! The DRA devices that each node can reach, and how much of them is still free.
//!
//! Invariant: only the newest generation of a resource pool counts, and only once all of its slices are there, its
//! names are unique, and its devices consume only counters that exist. As in upstream, slices that form a complete pool
//! for one node are not superseded by the slices of another node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use corten_api::quantity::Quantity;
use corten_api::rules::devices::attributes::{Attributes, short_name};
use corten_api::rules::devices::capacity::{amount, is_shared};
use corten_api::rules::devices::selector::Selectable;
use corten_api::rules::devices::{DeviceId, allocation, id_of, results};
use corten_api::rules::node_affinity::NodeTerm;
use corten_api::rules::node_features::OPTIONAL_DEVICE_OPERATIONS;
use corten_api::rules::quantity::entries;
use corten_api::rules::selector::LabelMap;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    Counter, Device, DeviceTaintRule, ResourceSlice, ResourceSliceSpec,
};

use super::Devices;
use crate::core::node::NodeSpec;

/// The amounts of shared device counters, each under the name `set/counter`.
type Counters = Vec<(String, Quantity)>;

/// A ResourceSlice with its node selector, devices and counters precomputed for the device search.
#[derive(Clone, Debug)]
pub(super) struct Slice {
    object: Arc<ResourceSlice>,
    prepared: Vec<Prepared>,
    nodes: Nodes,
    counters: Counters,
}

/// The parts of a device that are computed once per ResourceSlice: the input for CEL selectors and for constraints, the
/// counters that it consumes, and its node selector.
#[derive(Clone, Debug)]
pub(super) struct Prepared {
    pub(super) selectable: Selectable,
    pub(super) attributes: Attributes,
    pub(super) counters: Counters,
    nodes: Nodes,
}

/// A compiled node selector. Without one, every node matches.
#[derive(Clone, Debug)]
pub(super) struct Nodes(Option<Vec<NodeTerm>>);

/// What stored and assumed allocations hold of one device.
#[derive(Default)]
pub(super) struct Held<'d> {
    whole: bool,
    /// The consumed capacities, by their names without the driver's domain.
    pub(super) capacity: BTreeMap<&'d str, Quantity>,
}

/// A device that a node can reach.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'d> {
    pub(super) id: DeviceId<'d>,
    pub(super) slice: &'d ResourceSliceSpec,
    pub(super) device: &'d Device,
    pub(super) prepared: &'d Prepared,
    pub(super) held: Option<&'d Held<'d>>,
    /// The index of the device's resource pool in the inventory.
    pub(super) pool: usize,
    pub(super) free: &'d HashMap<&'d str, Quantity>,
}

/// The DRA devices that one node can reach, and the DeviceTaintRules.
#[derive(Default)]
pub(super) struct Reachable<'d> {
    pub(super) devices: Vec<Candidate<'d>>,
    pub(super) rules: &'d [&'d DeviceTaintRule],
    /// Whether a resource pool of the node is incomplete or invalid. A request for all devices then cannot be
    /// satisfied.
    pub(super) partial: bool,
    /// Whether the node can use the devices of a ResourceSlice that has `skipNodeOperations`.
    can_skip_operations: bool,
}

/// A snapshot of all DRA devices and what is allocated of them, for one scheduling attempt.
#[derive(Default)]
pub(super) struct Inventory<'d> {
    /// The current ResourceSlices by `nodeName`, each with the index of its pool. Slices without a `nodeName` are under
    /// "".
    slices: HashMap<&'d str, Vec<(&'d Slice, usize)>>,
    /// The free counters of each resource pool. `None` if the pool is incomplete or invalid.
    pools: Vec<Option<HashMap<&'d str, Quantity>>>,
    held: HashMap<DeviceId<'d>, Held<'d>>,
    rules: Vec<&'d DeviceTaintRule>,
}

impl Slice {
    pub(super) fn new(object: &Arc<ResourceSlice>) -> Self {
        let spec = &object.spec;
        let prepare = |device: &Device| {
            let consumed = device.consumes_counters.iter().flatten();
            Prepared {
                selectable: Selectable::new(&spec.driver, device),
                attributes: Attributes::new(&spec.driver, device),
                counters: consumed
                    .flat_map(|it| counters(&it.counter_set, &it.counters))
                    .collect(),
                nodes: Nodes::new(device.node_selector.as_ref()),
            }
        };
        let sets = spec.shared_counters.iter().flatten();
        Slice {
            object: object.clone(),
            prepared: spec.devices.iter().flatten().map(prepare).collect(),
            nodes: Nodes::new(spec.node_selector.as_ref()),
            counters: sets
                .flat_map(|it| counters(&it.name, &it.counters))
                .collect(),
        }
    }

    /// The `nodeName` of the ResourceSlice. Empty unless the slice is local to one node.
    fn node(&self) -> &str {
        self.object.spec.node_name.as_deref().unwrap_or_default()
    }

    fn pool(&self) -> (&str, &str) {
        (&self.object.spec.driver, &self.object.spec.pool.name)
    }

    fn generation(&self) -> i64 {
        self.object.spec.pool.generation
    }

    fn devices(&self) -> impl Iterator<Item = (DeviceId<'_>, &Device, &Prepared)> {
        let spec = &self.object.spec;
        let devices = spec.devices.iter().flatten().zip(&self.prepared);
        devices.map(|(it, prepared)| ((&*spec.driver, &*spec.pool.name, &*it.name), it, prepared))
    }
}

impl Nodes {
    pub(super) fn new(selector: Option<&NodeSelector>) -> Self {
        Nodes(selector.map(|selector| {
            selector
                .node_selector_terms
                .iter()
                .map(NodeTerm::compile)
                .collect()
        }))
    }

    pub(super) fn contains(&self, name: &str, labels: &LabelMap) -> bool {
        self.0
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
    }
}

impl Candidate<'_> {
    /// Whether existing allocations leave no part of the device for another request. An allocated device remains
    /// available only if it was allocated as a share and still allows sharing. Both are checked because the driver may
    /// have turned sharing on or off since the allocation.
    pub(super) fn is_taken(&self) -> bool {
        self.held
            .is_some_and(|held| held.whole || !is_shared(self.device))
    }
}

impl Reachable<'_> {
    /// Whether the node declares the features that the device needs.
    pub(super) fn supports(&self, candidate: &Candidate<'_>) -> bool {
        let skipped = candidate.slice.skip_node_operations.as_ref();
        self.can_skip_operations || skipped.is_none_or(Vec::is_empty)
    }
}

impl<'d> Inventory<'d> {
    pub(super) fn new(devices: &'d Devices) -> Self {
        let mut inventory = Inventory {
            rules: devices.rules.values().map(|it| &**it).collect(),
            ..Inventory::default()
        };
        let stored = devices
            .claims
            .values()
            .filter_map(|claim| allocation(claim));
        let allocated = stored
            .chain(devices.assumed.values().map(|it| &*it.allocation))
            .flat_map(results);
        for result in allocated.filter(|result| result.admin_access != Some(true)) {
            let held = inventory.held.entry(id_of(result)).or_default();
            held.whole |= result.share_id.is_none();
            for (name, share) in entries(result.consumed_capacity.as_ref()) {
                let name = short_name(&result.driver, name);
                let sum = held.capacity.entry(name).or_insert(Quantity::ZERO);
                *sum = sum.plus(share);
            }
        }
        for (position, pool) in pools(devices).into_iter().enumerate() {
            inventory.pools.push(inventory.free_counters(&pool));
            for slice in pool {
                inventory
                    .slices
                    .entry(slice.node())
                    .or_default()
                    .push((slice, position));
            }
        }
        inventory
    }

    /// The amounts of the pool's shared counters that allocated devices have not consumed. `None` if the pool is
    /// incomplete or invalid.
    fn free_counters(&self, pool: &[&'d Slice]) -> Option<HashMap<&'d str, Quantity>> {
        let mut free = HashMap::new();
        let mut sets = HashSet::new();
        let mut names = HashSet::new();
        for &slice in pool {
            let spec = &slice.object.spec;
            let is_valid = spec.pool.resource_slice_count == pool.len() as i64
                && spec
                    .shared_counters
                    .iter()
                    .flatten()
                    .all(|it| sets.insert(&it.name))
                && spec
                    .devices
                    .iter()
                    .flatten()
                    .all(|it| names.insert(&it.name));
            if !is_valid {
                return None;
            }
            free.extend(
                slice
                    .counters
                    .iter()
                    .map(|(name, total)| (name.as_str(), *total)),
            );
        }
        for (id, _, prepared) in pool.iter().flat_map(|slice| slice.devices()) {
            let is_held = !prepared.counters.is_empty() && self.held.contains_key(&id);
            for (name, consumed) in &prepared.counters {
                let left = free.get_mut(name.as_str())?;
                if is_held {
                    *left = left.minus(*consumed);
                }
            }
        }
        Some(free)
    }

    pub(super) fn reachable(&'d self, node: &str, spec: &NodeSpec) -> Reachable<'d> {
        let labels = &spec.labels;
        let mut reachable = Reachable {
            rules: &self.rules,
            can_skip_operations: can_skip_operations(spec),
            ..Reachable::default()
        };
        let slices = [node, ""]
            .into_iter()
            .filter_map(|key| self.slices.get(key))
            .flatten();
        let slices = Vec::from_iter(slices.filter(|(slice, _)| slice.nodes.contains(node, labels)));
        // Among the ResourceSlices that this node can reach, only the newest generation of each resource pool counts. A
        // pool may have changed between being local to this node and being cluster-wide, which leaves slices of both
        // kinds.
        let mut newest = BTreeMap::new();
        for (slice, _) in &slices {
            let generation = newest.entry(slice.pool()).or_insert(i64::MIN);
            *generation = slice.generation().max(*generation);
        }
        for &(slice, pool) in slices {
            if slice.generation() < newest[&slice.pool()] {
                continue;
            }
            let mut devices = slice.devices().filter(|(_, device, prepared)| {
                device.node_name.iter().all(|it| it == node)
                    && prepared.nodes.contains(node, labels)
            });
            let slice = &slice.object.spec;
            let Some(free) = &self.pools[pool] else {
                reachable.partial |=
                    slice.per_device_node_selection != Some(true) || devices.next().is_some();
                continue;
            };
            for (id, device, prepared) in devices {
                let held = self.held.get(&id);
                reachable.devices.push(Candidate {
                    id,
                    slice,
                    device,
                    prepared,
                    held,
                    pool,
                    free,
                });
            }
        }
        // Devices without binding conditions come first, because a device that is ready is better than one that the pod
        // must wait for.
        reachable
            .devices
            .sort_by_key(|it| it.device.binding_conditions.is_some());
        reachable
    }
}

/// Whether a node declares that it honours the `skipNodeOperations` of devices.
pub(super) fn can_skip_operations(node: &NodeSpec) -> bool {
    let mut declared = node.features.iter();
    declared.any(|feature| feature == OPTIONAL_DEVICE_OPERATIONS)
}

/// Groups the current ResourceSlices into resource pools. A node may give its slices the name of any pool, so slices of
/// different nodes are combined only if they do not form a complete pool by themselves.
fn pools(devices: &Devices) -> Vec<Vec<&Slice>> {
    let mut parts: BTreeMap<_, Vec<&Slice>> = BTreeMap::new();
    for slice in devices.slices.values() {
        let key = (slice.pool(), slice.node());
        parts.entry(key).or_default().push(slice);
    }
    let mut pools = Vec::new();
    let mut combined: BTreeMap<_, Vec<&Slice>> = BTreeMap::new();
    for ((name, _), part) in parts {
        let part = newest_of(part);
        if part[0].object.spec.pool.resource_slice_count == part.len() as i64 {
            pools.push(part);
        } else {
            combined.entry(name).or_default().extend(part);
        }
    }
    pools.extend(combined.into_values().map(newest_of));
    pools
}

fn newest_of(mut slices: Vec<&Slice>) -> Vec<&Slice> {
    let newest = slices.iter().map(|slice| slice.generation()).max();
    slices.retain(|slice| Some(slice.generation()) == newest);
    slices
}

fn counters(set: &str, values: &BTreeMap<String, Counter>) -> Counters {
    values
        .iter()
        .map(|(name, it)| (format!("{set}/{name}"), amount(&it.value)))
        .collect()
}
