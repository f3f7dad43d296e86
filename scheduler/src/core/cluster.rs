//! The scheduler cache: nodes by slot index, their pods, and derived counts. It has a single owner; scheduling only
//! reads it and fills lookup caches. Invariant: a pod is on at most one node, and all counts agree with the nodes'
//! pods.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corten_api::rules::selector::LabelMap;

use super::devices::Devices;
use super::groups::{Groups, Namespaces};
use super::node::{NodeInfo, NodeSpec};
use super::pod::PodInfo;
use super::pod_groups::PodGroups;
use super::statics::Statics;
use super::topology::Topologies;
use super::volumes::Storage;

/// What changed on a node; decides which unschedulable pods are retried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeChange {
    pub added: bool,
    pub labels: bool,
    /// Whether the node's taints, its `unschedulable` flag or its declared features changed.
    pub taints: bool,
    /// Whether the node's allocatable resources changed, or whether room may be made on it for a resize.
    pub room: bool,
}

impl NodeChange {
    /// Whether anything that decides placements changed.
    pub fn any(self) -> bool {
        self.added || self.labels || self.taints || self.room
    }
}

/// The scheduler's cache of the cluster, on which it decides where pods go.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    pub(super) nodes: Vec<NodeInfo>,
    by_name: HashMap<String, usize>,
    free: Vec<usize>,
    /// The slot of the node that each placed pod is on, by the pod's UID.
    placed: HashMap<String, usize>,
    pub(super) reservations: Reservations,
    /// The number of placed pods per priority, to skip preemption when there can be no victims.
    priorities: BTreeMap<i32, usize>,
    pub(super) namespaces: Namespaces,
    pub(super) groups: Groups,
    pub(super) topologies: Topologies,
    pub(super) statics: Statics,
    pub pod_groups: PodGroups,
    /// PersistentVolumeClaims, PersistentVolumes and what CSI drivers report.
    pub storage: Storage,
    /// ResourceClaims and the devices that drivers offer.
    pub devices: Devices,
    /// How many nodes have an image, by its name.
    pub(super) images: HashMap<String, usize>,
    existing: usize,
    /// The node slot at which the next search for feasible nodes begins, so that all nodes get their turn.
    pub(super) next_start: usize,
}

impl Cluster {
    /// An empty cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// How many nodes exist.
    pub fn len(&self) -> usize {
        self.existing
    }

    /// Whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.existing == 0
    }

    /// The node in a slot.
    pub fn node(&self, slot: usize) -> &NodeInfo {
        &self.nodes[slot]
    }

    /// A node by its name, if it exists.
    pub fn node_named(&self, name: &str) -> Option<&NodeInfo> {
        self.by_name
            .get(name)
            .map(|slot| &self.nodes[*slot])
            .filter(|node| node.spec.is_some())
    }

    /// The slot of a node that exists.
    pub fn slot(&self, name: &str) -> Option<usize> {
        self.by_name
            .get(name)
            .copied()
            .filter(|slot| self.nodes[*slot].spec.is_some())
    }

    /// Slots of existing nodes.
    pub fn slots(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|slot| self.nodes[*slot].spec.is_some())
    }

    /// The node slot at which the next search for feasible nodes begins. Other searches over nodes can start there too,
    /// so that they do not favor the first nodes.
    pub fn next_search_offset(&self) -> usize {
        self.next_start
    }

    /// The node that a pod is on.
    pub fn node_of(&self, uid: &str) -> Option<&NodeInfo> {
        self.placed.get(uid).map(|slot| &self.nodes[*slot])
    }

    /// Adds or updates a node.
    pub fn set_node(&mut self, name: &str, spec: NodeSpec) -> NodeChange {
        let slot = self.slot_for(name);
        let before = self.nodes[slot].spec.take();
        let change = match &before {
            None => NodeChange {
                added: true,
                ..NodeChange::default()
            },
            Some(before) => NodeChange {
                added: false,
                labels: before.labels != spec.labels,
                taints: before.taints != spec.taints
                    || before.unschedulable != spec.unschedulable
                    || before.features != spec.features,
                room: before.allocatable != spec.allocatable
                    || before.pods_limit != spec.pods_limit
                    || before.disables_resize_preemption != spec.disables_resize_preemption,
            },
        };
        self.count_images(before.as_ref(), Some(&spec));
        self.existing += usize::from(before.is_none());
        self.nodes[slot].spec = Some(spec);
        if change.added || change.labels || change.taints {
            self.statics.forget_node(slot);
        }
        if change.added || change.labels {
            self.topologies.update(slot, &self.nodes[slot]);
        }
        change
    }

    /// Removes a node. Pods bound to it stay counted until they are deleted.
    pub fn remove_node(&mut self, name: &str) {
        let Some(slot) = self.slot(name) else { return };
        let before = self.nodes[slot].spec.take();
        self.count_images(before.as_ref(), None);
        self.existing -= 1;
        self.statics.forget_node(slot);
        self.topologies.update(slot, &self.nodes[slot]);
        self.free_if_empty(slot);
    }

    /// Adds a pod to a node, which need not exist yet. Replaces any earlier entry for the pod.
    pub fn add_pod(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.remove_pod(&pod.uid);
        let slot = self.slot_for(node);
        self.nodes[slot].add(pod);
        *self.priorities.entry(pod.priority).or_default() += 1;
        self.placed.insert(pod.uid.clone(), slot);
        self.groups.adjust(pod, slot, 1, &self.namespaces);
        self.pod_groups.add(pod);
        self.clear_nomination(&pod.uid);
    }

    /// Replaces a placed pod by `pod` if the two are equal, so that the informer cache and this one keep one copy together.
    pub fn share_pod(&mut self, pod: &Arc<PodInfo>) {
        let node = self.placed.get(&pod.uid).map(|slot| &mut self.nodes[*slot]);
        let known = node.and_then(|node| node.pods.get_mut(&pod.uid));
        if let Some(known) = known.filter(|known| *known == pod) {
            *known = Arc::clone(pod);
        }
    }

    /// Removes a pod from its node.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let slot = self.placed.remove(uid)?;
        let pod = self.nodes[slot].remove(uid)?;
        if let Some(count) = self.priorities.get_mut(&pod.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&pod.priority);
            }
        }
        self.groups.adjust(&pod, slot, -1, &self.namespaces);
        self.pod_groups.remove(&pod);
        self.free_if_empty(slot);
        Some(pod)
    }

    /// Sets a namespace's labels, or removes the namespace if `labels` is `None`. Returns whether that changed
    /// anything.
    pub fn set_namespace(&mut self, name: &str, labels: Option<LabelMap>) -> bool {
        let before = match labels.clone() {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        if before == labels {
            return false;
        }
        self.groups.forget_namespace_selectors();
        true
    }

    /// Drops the entries of the lookup caches that were not used since the last call. The pods that needed them may be
    /// gone, and each cached group of pod counts adds work to every change of a pod.
    pub fn forget_idle(&mut self) {
        self.statics.forget_idle();
        self.groups.forget_idle();
    }

    /// Reserves capacity on a node for a pod whose victims are terminating.
    pub fn nominate(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.reservations.clear(&pod.uid);
        self.reservations
            .nodes
            .insert(pod.uid.clone(), node.to_owned());
        self.reservations
            .by_node
            .entry(node.to_owned())
            .or_default()
            .push(Arc::clone(pod));
    }

    /// Clears a nomination and returns its node.
    pub fn clear_nomination(&mut self, uid: &str) -> Option<String> {
        self.reservations.clear(uid)
    }

    /// The pods nominated to a node.
    pub fn nominated_to(&self, node: &str) -> &[Arc<PodInfo>] {
        self.reservations
            .by_node
            .get(node)
            .map_or(&[], Vec::as_slice)
    }

    /// Whether any placed pod has a lower priority.
    pub fn has_lower_priority(&self, priority: i32) -> bool {
        self.priorities
            .first_key_value()
            .is_some_and(|(lowest, _)| *lowest < priority)
    }

    fn slot_for(&mut self, name: &str) -> usize {
        if let Some(slot) = self.by_name.get(name) {
            return *slot;
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.nodes.len() - 1
        });
        self.nodes[slot] = NodeInfo::unknown(name);
        self.by_name.insert(name.to_owned(), slot);
        slot
    }

    fn free_if_empty(&mut self, slot: usize) {
        let node = &self.nodes[slot];
        if node.spec.is_none() && node.pods.is_empty() {
            self.by_name.remove(&node.name);
            self.free.push(slot);
        }
    }

    fn count_images(&mut self, before: Option<&NodeSpec>, after: Option<&NodeSpec>) {
        if before.map(|spec| &spec.images) == after.map(|spec| &spec.images) {
            return;
        }
        for image in before.into_iter().flat_map(|spec| spec.images.keys()) {
            if let Some(count) = self.images.get_mut(image) {
                *count -= 1;
                if *count == 0 {
                    self.images.remove(image);
                }
            }
        }
        for image in after.into_iter().flat_map(|spec| spec.images.keys()) {
            *self.images.entry(image.clone()).or_default() += 1;
        }
    }
}

/// The pods that preemption has nominated to a node, for which room is reserved there.
#[derive(Clone, Debug, Default)]
pub struct Reservations {
    by_node: HashMap<String, Vec<Arc<PodInfo>>>,
    /// The node that each pod is nominated to, by the pod's UID.
    nodes: HashMap<String, String>,
}

impl Reservations {
    /// The pods nominated to this node that take precedence over `pod`.
    #[inline]
    pub fn before(&self, node: &NodeInfo, pod: &PodInfo) -> Vec<&PodInfo> {
        if self.by_node.is_empty() {
            return Vec::new();
        }
        let nominees = self
            .by_node
            .get(&node.name)
            .into_iter()
            .flatten()
            .map(Arc::as_ref);
        nominees
            .filter(|nominee| nominee.uid != pod.uid && nominee.priority >= pod.priority)
            .collect()
    }

    fn clear(&mut self, uid: &str) -> Option<String> {
        let node = self.nodes.remove(uid)?;
        let pods = self.by_node.get_mut(&node)?;
        pods.retain(|pod| pod.uid != uid);
        if pods.is_empty() {
            self.by_node.remove(&node);
        }
        Some(node)
    }
}
