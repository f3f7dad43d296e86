//! The volume binder's plans for local volumes: provisioning, expansion, and purging the trash, which holds volumes
//! that still have a deleted claim's data. The plans write only API objects. The node agent creates and grows a
//! volume's file when a pod mounts the volume.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::codec::Decode;
use corten_api::rules::keys::LABEL_HOSTNAME;
use corten_api::rules::storage::{self, PROVISIONED_BY, claim, format_size, local, volume};
use corten_api::rules::{ConditionStatus, MetaExt, TaintEffect};
use corten_client::events::EventKind::{Normal, Warning};
use corten_client::object::{controller_of, reference};
use corten_client::options::DeleteOptions;
use corten_client::runner::{Action, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

use super::binder::{View, reschedule};
use super::{BY_NODE, Storage, claim_key, claim_of, if_unchanged};

/// How often a claim is reconciled again while its local volume cannot be provisioned or expanded, for example for lack
/// of space.
const RETRY: Duration = Duration::from_secs(10);
/// How often a claim is reconciled again while it waits for the node to delete the released volumes that were purged to
/// make room for it.
const PURGE_POLL: Duration = Duration::from_millis(500);

/// The disk space that one node offers for local volumes.
pub(super) struct Pool {
    node: Arc<Node>,
    id: String,
    /// The bytes of the pool that no volume has reserved. Negative if the disk has filled up since the volumes were
    /// created.
    free_bytes: i64,
    /// The pool's volumes whose claim was deleted but whose data is still kept, in the order in which they are purged:
    /// those already being deleted, then the oldest.
    trash: Vec<Arc<PersistentVolume>>,
}

impl Pool {
    /// Reads the local volume pool of `node` from the caches. `None` if the node offers no local volumes.
    pub(super) fn of(storage: &Storage, node: Arc<Node>) -> Option<Self> {
        let name = node.metadata.name.as_deref()?;
        let csi_node = storage.csi_nodes.get("", name)?;
        let (id, size) = local::pool(&csi_node)?;
        let volumes = storage.volumes.by_index(BY_NODE, name);
        let reserved = volumes
            .iter()
            .filter_map(|it| local::reservation(it))
            .filter(|(pool, _)| *pool == id);
        let free_bytes = reserved.fold(size, |free, (_, bytes)| free.saturating_sub(bytes));
        let is_being_copied = local::being_copied(&volumes);
        let is_trash = |volume: &&Arc<PersistentVolume>| {
            local::is_reclaimed(volume)
                && !is_being_copied(volume)
                && local::reservation(volume).is_some_and(|(pool, _)| pool == id)
        };
        let mut trash = Vec::from_iter(volumes.iter().filter(is_trash).cloned());
        trash.sort_by_key(|volume| {
            // The time of a release has whole seconds. Within one second, the order of the writes tells which was first.
            let written = volume.metadata.resource_version.as_deref();
            (
                volume.metadata.deletion_timestamp.is_none(),
                local::released_at(volume),
                written.and_then(|version| version.parse::<u64>().ok()),
            )
        });
        Some(Self {
            node,
            id: id.to_owned(),
            free_bytes,
            trash,
        })
    }

    /// The bytes that would be free in the pool after purging all volumes that only keep a deleted claim's data.
    fn available_bytes(&self) -> i64 {
        self.trash
            .iter()
            .fold(self.free_bytes, |free, volume| {
                free.saturating_add(reserved(volume))
            })
            .max(0)
    }

    /// Whether the pool has no free space left, so that the node's disk is about to cause pod evictions.
    pub(super) fn is_full(&self) -> bool {
        self.free_bytes <= 0
    }

    /// Whether the pool is full and `volume` is the next of its released volumes to be purged.
    pub(super) fn must_purge(&self, volume: &PersistentVolume) -> bool {
        self.is_full()
            && self
                .trash
                .first()
                .is_some_and(|it| it.metadata.name == volume.metadata.name)
    }

    /// Plans to purge the oldest released volumes of the pool until `needed` bytes will be free for `claim`. `None` if
    /// that much is free already.
    fn make_room(&self, claim: &PersistentVolumeClaim, needed: i64) -> Option<Plan> {
        if needed <= self.free_bytes.max(0) {
            return None;
        }
        let mut plan = Plan::nothing();
        let mut free = self.free_bytes;
        for volume in self.trash.iter().filter(|it| reserved(it) > 0) {
            if free < needed && volume.metadata.deletion_timestamp.is_none() {
                let why = format!(
                    "claim {}/{} needs the space",
                    claim.metadata.namespace(),
                    claim.metadata.name()
                );
                purge(volume, Some(&why))
                    .actions
                    .into_iter()
                    .for_each(|it| plan.push(it));
            }
            free = free.saturating_add(reserved(volume));
        }
        plan.requeue(PURGE_POLL);
        Some(plan)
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
            format_size(pool.available_bytes())
        )
    }

    /// Whether ordinary pods can be scheduled to the node.
    fn is_schedulable(&self) -> bool {
        self.node
            .spec
            .iter()
            .flat_map(|spec| spec.taints.iter().flatten())
            .all(|taint| taint.effect == TaintEffect::PreferNoSchedule)
    }
}

pub(super) fn reserved(volume: &PersistentVolume) -> i64 {
    local::reservation(volume).map_or(0, |(_, bytes)| bytes)
}

/// Plans to delete a released local volume that still keeps its data, unless `corten undo` has claimed it in the
/// meantime. `early` is the reason for purging it before its retention time is over, which is reported in an event.
pub(super) fn purge(volume: &PersistentVolume, early: Option<&str>) -> Plan {
    let unchanged = DeleteOptions {
        resource_version: volume.metadata.resource_version.clone(),
        ..DeleteOptions::default()
    };
    let mut plan = Plan::of([Action::delete_with(volume, unchanged)]);
    if let Some((why, claim)) = early.zip(claim_of(volume)) {
        let message = format!(
            "The data of the deleted claim {} is purged early: {why}",
            claim_key(&claim)
        );
        plan.push(Action::event(volume, Warning, "PurgedFromTrash", message));
    }
    plan
}

/// Plans to create a local volume for the claim, in the pool with the most available space. Pools on untainted nodes
/// are preferred, and then pools that have room without purging released volumes.
pub(super) fn provision(view: &View, class: &StorageClass) -> Plan {
    let claim = &*view.claim;
    let source = match view.source.as_ref().map(Result::as_ref).transpose() {
        Ok(source) => source.map(Arc::as_ref),
        Err(cause) => {
            let mut plan = Plan::of([Action::event(claim, Warning, "ProvisioningFailed", cause)]);
            plan.requeue(RETRY);
            return plan;
        }
    };
    let needed = local::needed(claim, class);
    let allowed = view.pools.iter().filter(|pool| {
        pool.node
            .metadata
            .labels
            .as_ref()
            .is_some_and(|labels| storage::allows_topology(class, labels))
    });
    let best = allowed.max_by_key(|pool| {
        (
            pool.is_schedulable(),
            pool.free_bytes >= needed,
            pool.available_bytes(),
        )
    });
    if let Some(pool) = best.filter(|pool| pool.available_bytes() >= needed) {
        if let Some(plan) = pool.make_room(claim, needed) {
            return plan;
        }
        let message = format!(
            "Successfully provisioned volume {}",
            claim::provisioned_name(claim)
        );
        return Plan::of([
            Action::create(&new_volume(claim, class, pool, source)),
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

/// Plans an event that tells the claim's user that the node is still copying the source's data into `volume`, or why
/// the copy has failed.
pub(super) fn await_copy(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let node = local::node_of(volume).unwrap_or_default();
    Plan::of([match local::copy_error(volume) {
        Some(cause) => Action::event(
            claim,
            Warning,
            "ProvisioningFailed",
            format!("node {node} cannot copy the data: {cause}"),
        ),
        None => Action::event(
            claim,
            Normal,
            "Provisioning",
            format!("node {node} copies the data"),
        ),
    }])
}

/// Builds the local PersistentVolume for `claim` in `pool`. `source` is the volume whose data the new volume starts
/// with, if any.
fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    pool: &Pool,
    source: Option<&PersistentVolume>,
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
    // A volume that is a copy of another records the pool ID of its source, and not that of the node's current pool. If
    // the node's disk had been replaced in the meantime, the node would otherwise mistake the missing source for a
    // volume that was never used, and make an empty copy.
    let pool_id = source
        .and_then(local::reservation)
        .map_or(pool.id.as_str(), |it| it.0);
    attributes.insert(local::POOL.to_owned(), pool_id.to_owned());
    attributes.extend(
        source
            .and_then(volume::csi)
            .map(|it| (local::SOURCE.to_owned(), it.volume_handle.clone())),
    );
    if controller_of(&claim.metadata)
        .is_some_and(|it| claim::is_ephemeral(claim.metadata.name(), &it.kind, &it.name))
    {
        // The data of an ephemeral volume is not kept after deletion. Its claim is not recorded in the history, so
        // `corten undo` could never ask for the data.
        attributes.insert(local::KEEP_DELETED.to_owned(), "0".to_owned());
    }
    let on_node = json!({"matchExpressions": [{"key": LABEL_HOSTNAME, "operator": "In", "values": [hostname]}]});
    let volume = json!({
        "metadata": {
            "name": name,
            "labels": {local::NODE_LABEL: node},
            "annotations": {PROVISIONED_BY: local::DRIVER},
            "finalizers": [local::FINALIZER],
        },
        "spec": {
            "accessModes": BTreeSet::from_iter(claim::access_modes(claim)),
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

/// Plans the expansion of a local volume: raises its capacity to the claim's request, then marks the claim so that the
/// node grows the file system. Volumes of other drivers are left to their own resizers.
pub(super) fn expand(view: &View, volume: &PersistentVolume, now: Timestamp) -> Plan {
    let claim = &*view.claim;
    let requested = claim::requested(claim);
    let capacity = volume::capacity(volume);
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
        let pool = view.pools.first();
        let needed = size - capacity;
        if reserved > 0 && pool.is_none_or(|pool| pool.available_bytes() < needed) {
            let message = format!("cannot grow the volume: {}", Pool::shortage(pool, needed));
            let mut plan = Plan::of([Action::event(claim, Warning, "VolumeResizeFailed", message)]);
            plan.requeue(RETRY);
            return plan;
        }
        if let Some(plan) = pool
            .filter(|_| reserved > 0)
            .and_then(|it| it.make_room(claim, needed))
        {
            return plan;
        }
        let patch = json!({"spec": {"capacity": {"storage": format_size(size)}}});
        return Plan::of([Action::merge(volume, if_unchanged(volume, patch))]);
    }
    if claim::resize_status(claim).is_some() {
        return Plan::nothing();
    }
    let mut conditions = claim
        .status
        .as_ref()
        .and_then(|it| it.conditions.clone())
        .unwrap_or_default();
    let message = "The node grows the volume while a pod uses it, or when the next pod starts.";
    let pending = PersistentVolumeClaimCondition {
        type_: "FileSystemResizePending".to_owned(),
        status: ConditionStatus::True.to_string(),
        last_transition_time: Some(Time(now)),
        message: Some(message.to_owned()),
        ..Default::default()
    };
    corten_api::rules::conditions::set(&mut conditions, pending);
    let status = json!({"status": {
        "allocatedResources": {"storage": format_size(capacity)},
        "allocatedResourceStatuses": {"storage": claim::NODE_RESIZE_PENDING},
        "conditions": conditions,
    }});
    Plan::of([Action::merge_status(claim, if_unchanged(claim, status))])
}
