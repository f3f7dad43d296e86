//! Counts the DRA devices that can serve an extended resource. The scores for resources use the counts in place of a
//! node's allocatable and requested amounts, if the node does not advertise the resource itself.

use std::collections::BTreeMap;

use corten_api::level::ApiLevel;
use corten_api::rules::devices::extended::class_of;
use corten_api::rules::devices::selector::{Compiler, Selector};
use corten_cel::{Budget, RUNTIME_BUDGET};

use super::Devices;
use super::inventory::Inventory;
use crate::core::cluster::Cluster;

/// How many devices of a DeviceClass a node can reach, and how many of those are allocated.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Census {
    pub(in crate::core) total: i64,
    pub(in crate::core) allocated: i64,
}

/// The devices that can serve `resource` on the nodes in `slots`. The result is empty if no DeviceClass serves the
/// resource. A device for which a selector fails is not counted.
pub(in crate::core) fn by_slot(
    cluster: &Cluster,
    resource: &str,
    slots: &[usize],
) -> BTreeMap<usize, Census> {
    let Some(selectors) = selectors(&cluster.devices, resource) else {
        return BTreeMap::new();
    };
    let inventory = Inventory::new(&cluster.devices);
    let count = |slot: &usize| {
        let node = cluster.node(*slot);
        let mut budget = Budget::new(RUNTIME_BUDGET);
        let mut census = Census::default();
        let reachable = inventory.reachable(&node.name, node.spec.as_ref()?);
        for device in &reachable.devices {
            let selectable = &device.prepared.selectable;
            let selects =
                |selector: &Selector| selector.matches(selectable, &mut budget) == Ok(true);
            if selectors.iter().all(selects) {
                census.total += 1;
                census.allocated += i64::from(device.held.is_some());
            }
        }
        Some((*slot, census))
    };
    slots.iter().filter_map(count).collect()
}

/// The selectors of the DeviceClass that serves `resource`. `None` if there is no such class, or if a selector does not
/// compile.
fn selectors(devices: &Devices, resource: &str) -> Option<Vec<Selector>> {
    let class = class_of(resource, devices.classes.values().map(|class| &**class))?;
    let mut compiler = Compiler::new(ApiLevel::LATEST);
    let all = class.spec.iter().flat_map(|spec| &spec.selectors).flatten();
    all.filter_map(|selector| selector.cel.as_ref())
        .map(|cel| compiler.compile(&cel.expression).ok())
        .collect()
}
