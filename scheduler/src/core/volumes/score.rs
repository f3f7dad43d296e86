//! Scores nodes by the share of storage that a pod's unbound claims leave free, as upstream's VolumeBinding plugin does
//! (`pkg/scheduler/framework/plugins/volumebinding/scorer.go`).

use std::collections::BTreeMap;

use corten_api::rules::quantity;
use corten_api::rules::storage::{claim, local};
use k8s_openapi::api::storage::v1::StorageClass;

use super::Binding;
use super::filter::Demand;
use crate::core::cluster::Cluster;
use crate::core::node::NodeInfo;
use crate::core::pod::PodInfo;
use crate::core::profile::Shape;

/// The storage score of each candidate node, from 0 to 100. In the default profile, more free storage scores higher.
/// `None` for a pod without unbound claims.
pub(in crate::core) fn by_capacity(
    cluster: &Cluster,
    pod: &PodInfo,
    candidates: &[usize],
) -> Option<Vec<i64>> {
    pod.claims.first()?;
    let demand = Demand::of(&cluster.storage, pod)
        .ok()
        .filter(Demand::has_unbound)?;
    Some(
        candidates
            .iter()
            .map(|slot| on_node(&demand, cluster.node(*slot), &pod.profile.storage_shape))
            .collect(),
    )
}

/// What `shape` gives for the share of storage on `node` that the pod's unbound claims use, as the rounded mean over
/// their storage classes. If existing volumes serve some claims, only those claims count.
fn on_node(demand: &Demand<'_>, node: &NodeInfo, shape: &Shape) -> i64 {
    let bindings = demand.on(node).unwrap_or_default();
    let any_existing = bindings.iter().any(|it| it.volume.is_some());
    let mut classes: BTreeMap<Option<&str>, (i128, i128)> = BTreeMap::new();
    for binding in bindings
        .iter()
        .filter(|it| it.volume.is_some() == any_existing)
    {
        let class = demand.storage.class_of(&binding.claim);
        let Some(bytes) = class.and_then(|class| capacity(demand, node, binding, class)) else {
            continue;
        };
        let (requested, offered) = classes.entry(claim::class(&binding.claim)).or_default();
        *requested += i128::from(claim::requested(&binding.claim));
        // The capacities of existing volumes add up. New volumes of a class all come out of the same space, so that
        // space counts once.
        *offered = i128::from(bytes) + if any_existing { *offered } else { 0 };
    }
    let score = |(requested, offered): &(i128, i128)| {
        let utilization = i64::try_from(requested * 100 / offered.max(&1));
        shape.at(utilization.unwrap_or(100))
    };
    let count = classes.len().max(1) as i64;
    (classes.values().map(score).sum::<i64>() + count / 2) / count
}

fn capacity(
    demand: &Demand<'_>,
    node: &NodeInfo,
    binding: &Binding,
    class: &StorageClass,
) -> Option<i64> {
    let size = match &binding.volume {
        Some(volume) => volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?,
        None if class.provisioner == local::DRIVER => return demand.free_in_pool(&node.name),
        None if !demand.publishes_capacity(class) => return None,
        None => {
            let fitting = demand.fitting(&binding.claim, class, &node.spec.as_ref()?.labels);
            return fitting
                .filter_map(|it| quantity::whole(&it.capacity.as_ref()?.0))
                .max();
        }
    };
    quantity::whole(&size.0)
}
