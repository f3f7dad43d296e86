//! The binder's plans for local volumes: provisioning and expansion. They write only API objects; the node agent
//! creates and grows the file when a pod mounts the volume.

use std::sync::Arc;
use std::time::Duration;

use corten_api::codec::Decode;
use corten_api::rules::MetaExt;
use corten_api::rules::keys::LABEL_HOSTNAME;
use corten_api::rules::storage::{self, PROVISIONED_BY, claim, format_size, local, volume};
use corten_client::events::EventKind::{Normal, Warning};
use corten_client::object::reference;
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

use super::binder::{View, reschedule};
use super::{BY_NODE, Storage, if_unchanged};

/// How often a claim that lacks space looks again.
const RETRY: Duration = Duration::from_secs(10);

/// The volume pool of one node.
pub(super) struct Pool {
    node: Arc<Node>,
    id: String,
    free_bytes: i64,
}

impl Pool {
    /// `None` if the node offers no local volumes.
    pub(super) fn of(storage: &Storage, node: Arc<Node>) -> Option<Self> {
        let name = node.metadata.name.as_deref()?;
        let csi_node = storage.csi_nodes.get("", name)?;
        let (id, size) = local::pool(&csi_node)?;
        let volumes = storage.volumes.by_index(BY_NODE, name);
        let reserved = volumes
            .iter()
            .filter_map(|it| local::reservation(it))
            .filter(|(pool, _)| *pool == id);
        let free_bytes = reserved
            .fold(size, |free, (_, bytes)| free.saturating_sub(bytes))
            .max(0);
        Some(Self {
            node,
            id: id.to_owned(),
            free_bytes,
        })
    }

    fn shortage(pool: Option<&Self>, needed: i64) -> String {
        let Some(pool) = pool else {
            return "no suitable node reports a pool for local volumes; see the node agent's log"
                .to_owned();
        };
        let node = pool.node.metadata.name();
        format!(
            "{} are needed, but node {node} has {} free for volumes",
            format_size(needed),
            format_size(pool.free_bytes)
        )
    }

    /// Whether ordinary pods can be scheduled to the node.
    fn is_schedulable(&self) -> bool {
        self.node
            .spec
            .iter()
            .flat_map(|spec| spec.taints.iter().flatten())
            .all(|taint| taint.effect == "PreferNoSchedule")
    }
}

/// Creates the claim's volume in the pool with the most free space.
pub(super) fn provision(view: &View, class: &StorageClass) -> Plan {
    let claim = &*view.claim;
    let needed = local::needed(claim, class);
    let allowed = view.pools.iter().filter(|pool| {
        pool.node
            .metadata
            .labels
            .as_ref()
            .is_some_and(|labels| storage::allows_topology(class, labels))
    });
    let best = allowed.max_by_key(|pool| (pool.is_schedulable(), pool.free_bytes));
    if let Some(pool) = best.filter(|pool| pool.free_bytes >= needed) {
        let message = format!(
            "Successfully provisioned volume {}",
            claim::provisioned_name(claim)
        );
        return Plan::of([
            Action::create(&new_volume(claim, class, pool)),
            Action::event(claim, Normal, "ProvisioningSucceeded", message),
        ]);
    }
    let mut plan = Plan::of([Action::event(
        claim,
        Warning,
        "ProvisioningFailed",
        Pool::shortage(best, needed),
    )]);
    if claim::selected_node(claim).is_some() {
        plan.push(reschedule(claim));
    }
    plan.requeue(RETRY);
    plan
}

fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    pool: &Pool,
) -> PersistentVolume {
    let name = claim::provisioned_name(claim);
    let node = pool.node.metadata.name().to_owned();
    let hostname = pool
        .node
        .metadata
        .labels
        .as_ref()
        .and_then(|it| it.get(LABEL_HOSTNAME))
        .unwrap_or(&node);
    let mode = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_mode.as_deref());
    let mut attributes = class.parameters.clone().unwrap_or_default();
    attributes.insert(local::POOL.to_owned(), pool.id.clone());
    let on_node = json!({"matchExpressions": [{"key": LABEL_HOSTNAME, "operator": "In", "values": [hostname]}]});
    let volume = json!({
        "metadata": {
            "name": name,
            "labels": {local::NODE_LABEL: node},
            "annotations": {PROVISIONED_BY: local::DRIVER},
            "finalizers": [local::FINALIZER],
        },
        "spec": {
            "accessModes": claim::access_modes(claim),
            "capacity": {"storage": format_size(local::size_for(claim::requested(claim)))},
            "claimRef": reference(claim),
            "csi": {
                "driver": local::DRIVER,
                "volumeHandle": name,
                "fsType": (mode != Some("Block")).then_some("ext4"),
                "volumeAttributes": attributes,
            },
            "mountOptions": class.mount_options,
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class.metadata.name,
            "volumeMode": mode,
        },
    });
    PersistentVolume::from_value(&volume).expect("the literal has the shape of a volume")
}

/// Grows a local volume to its claim's request, then hands over to the node. Other volumes have their own resizers.
pub(super) fn expand(view: &View, volume: &PersistentVolume, now: Timestamp) -> Plan {
    let claim = &*view.claim;
    let (requested, capacity) = (claim::requested(claim), volume::capacity(volume));
    let expandable = view
        .class
        .as_ref()
        .is_some_and(|class| class.allow_volume_expansion == Some(true));
    let Some((_, reserved)) =
        local::reservation(volume).filter(|_| expandable && requested > claim::capacity(claim))
    else {
        return Plan::nothing();
    };
    if requested > capacity {
        let size = local::size_for(requested);
        let (pool, needed) = (view.pools.first(), size - capacity);
        if reserved > 0 && pool.is_none_or(|pool| pool.free_bytes < needed) {
            let message = format!("cannot grow the volume: {}", Pool::shortage(pool, needed));
            let mut plan = Plan::of([Action::event(claim, Warning, "VolumeResizeFailed", message)]);
            plan.requeue(RETRY);
            return plan;
        }
        let patch = json!({"spec": {"capacity": {"storage": format_size(size)}}});
        return Plan::of([Action::merge(volume, if_unchanged(volume, patch))]);
    }
    if claim::resize_status(claim).is_some() {
        return Plan::nothing();
    }
    let status = json!({"status": {
        "allocatedResources": {"storage": format_size(capacity)},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        "conditions": [{
            "type": "FileSystemResizePending",
            "status": "True",
            "lastTransitionTime": Time(now),
            "message": "The node grows the volume while a pod uses it, or when the next pod starts.",
        }],
    }});
    Plan::of([Action::merge_status(claim, if_unchanged(claim, status))])
}
