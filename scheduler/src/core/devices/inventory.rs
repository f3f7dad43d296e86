//! The devices that each node can reach. Invariant: of a pool, only the newest generation counts, and only once all of
//! its slices are there and its device names are unique.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use corten_api::rules::devices::selector::Selectable;
use corten_api::rules::devices::{allocation, results};
use corten_api::rules::node_affinity::NodeTerm;
use corten_api::rules::selector::LabelMap;
use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{Device, ResourceSlice, ResourceSliceSpec};

use super::Devices;

/// Driver, pool and device name.
pub(super) type DeviceId<'d> = (&'d str, &'d str, &'d str);

/// A ResourceSlice, prepared for selectors.
#[derive(Clone, Debug)]
pub(super) struct Slice {
    object: Arc<ResourceSlice>,
    selectable: Vec<Selectable>,
    nodes: Nodes,
}

/// A compiled node selector. Without one, every node matches.
#[derive(Clone, Debug)]
pub(super) struct Nodes(Option<Vec<NodeTerm>>);

/// A device that a node can reach.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'d> {
    pub(super) id: DeviceId<'d>,
    pub(super) slice: &'d ResourceSliceSpec,
    pub(super) device: &'d Device,
    pub(super) selectable: &'d Selectable,
    pub(super) in_use: bool,
}

/// What one node can reach.
#[derive(Default)]
pub(super) struct Reachable<'d> {
    pub(super) devices: Vec<Candidate<'d>>,
    /// A pool is incomplete or invalid, so "all devices" is not defined.
    pub(super) partial: bool,
}

/// A snapshot for one scheduling attempt.
#[derive(Default)]
pub(super) struct Inventory<'d> {
    /// Current slices and whether their pool is usable, by `nodeName`. Those without one are under "".
    slices: HashMap<&'d str, Vec<(&'d Slice, bool)>>,
    in_use: HashSet<DeviceId<'d>>,
}

impl Slice {
    pub(super) fn new(object: &Arc<ResourceSlice>) -> Self {
        let spec = &object.spec;
        Slice {
            object: object.clone(),
            selectable: spec
                .devices
                .iter()
                .flatten()
                .map(|device| Selectable::new(&spec.driver, device))
                .collect(),
            nodes: Nodes::new(spec.node_selector.as_ref()),
        }
    }

    fn devices(&self) -> &[Device] {
        self.object.spec.devices.as_deref().unwrap_or_default()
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

impl<'d> Inventory<'d> {
    pub(super) fn new(devices: &'d Devices) -> Self {
        let mut pools: BTreeMap<(&str, &str), Vec<&Slice>> = BTreeMap::new();
        for slice in devices.slices.values() {
            let spec = &slice.object.spec;
            pools
                .entry((&spec.driver, &spec.pool.name))
                .or_default()
                .push(slice);
        }
        let mut inventory = Inventory::default();
        for mut pool in pools.into_values() {
            let newest = pool
                .iter()
                .map(|slice| slice.object.spec.pool.generation)
                .max();
            pool.retain(|slice| Some(slice.object.spec.pool.generation) == newest);
            let mut names = HashSet::new();
            let usable = pool.iter().all(|slice| {
                slice.object.spec.pool.resource_slice_count == pool.len() as i64
                    && slice
                        .devices()
                        .iter()
                        .all(|device| names.insert(&device.name))
            });
            for slice in pool {
                let node = slice.object.spec.node_name.as_deref().unwrap_or_default();
                inventory
                    .slices
                    .entry(node)
                    .or_default()
                    .push((slice, usable));
            }
        }
        let stored = devices
            .claims
            .values()
            .filter_map(|claim| allocation(claim));
        let allocated = stored
            .chain(devices.assumed.values().map(|(_, assumed)| assumed))
            .flat_map(results);
        let exclusive = allocated.filter(|result| result.admin_access != Some(true));
        inventory.in_use = exclusive
            .map(|result| (&*result.driver, &*result.pool, &*result.device))
            .collect();
        inventory
    }

    pub(super) fn reachable(&self, node: &str, labels: &LabelMap) -> Reachable<'d> {
        let mut reachable = Reachable::default();
        let slices = [node, ""]
            .into_iter()
            .filter_map(|key| self.slices.get(key))
            .flatten();
        for &(slice, usable) in slices.filter(|(slice, _)| slice.nodes.contains(node, labels)) {
            reachable.partial |= !usable;
            let spec = &slice.object.spec;
            for (device, selectable) in slice
                .devices()
                .iter()
                .zip(&slice.selectable)
                .filter(|_| usable)
            {
                let id = (&*spec.driver, &*spec.pool.name, &*device.name);
                reachable.devices.push(Candidate {
                    id,
                    slice: spec,
                    device,
                    selectable,
                    in_use: self.in_use.contains(&id),
                });
            }
        }
        reachable
    }
}
