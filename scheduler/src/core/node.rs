//! The scheduler's view of a node: labels, taints, allocatable resources and its pods. Invariant: `requested` and
//! `ports` are the sums over `pods`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use corten_api::rules::host_port::UsedPorts;
use corten_api::rules::quantity;
use corten_api::rules::selector::LabelMap;
use k8s_openapi::api::core::v1::{Node, Taint};

use super::pod::PodInfo;
use super::profile::Plugin;
use super::resources::Resources;

/// The fields of a Node that affect scheduling.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeSpec {
    pub labels: LabelMap,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    pub features: Vec<String>,
    pub allocatable: Resources,
    pub pods_limit: usize,
    /// Whether the node forbids preempting its pods for the resize of another pod.
    pub disables_resize_preemption: bool,
    /// The sizes in bytes of the container images on the node, under each of their names.
    pub images: HashMap<String, i64>,
}

impl NodeSpec {
    /// Extracts the fields that affect scheduling from a Node.
    pub fn read(node: &Node) -> Self {
        let spec = node.spec.as_ref();
        let status = node.status.as_ref();
        let allocatable = status.and_then(|status| status.allocatable.as_ref());
        let pods = quantity::of(allocatable, "pods").and_then(|pods| usize::try_from(pods).ok());
        let mut images = HashMap::new();
        for image in status
            .and_then(|status| status.images.as_ref())
            .into_iter()
            .flatten()
        {
            for name in image.names.iter().flatten() {
                // The size is clamped, because a node can report any size and the image locality score adds sizes up.
                images.insert(
                    name.clone(),
                    image.size_bytes.unwrap_or(0).clamp(0, 1 << 48),
                );
            }
        }
        let taints = spec.and_then(|spec| spec.taints.as_ref());
        Self {
            labels: node.metadata.labels.clone().unwrap_or_default(),
            taints: taints
                .into_iter()
                .flatten()
                .map(|taint| Taint {
                    // A taint's timestamp is dropped, so that a new timestamp alone does not count as a change of the
                    // node.
                    time_added: None,
                    ..taint.clone()
                })
                .collect(),
            features: status
                .and_then(|status| status.declared_features.clone())
                .unwrap_or_default(),
            unschedulable: spec.and_then(|spec| spec.unschedulable).unwrap_or(false),
            allocatable: Resources::read(allocatable),
            pods_limit: pods.unwrap_or(0),
            disables_resize_preemption: spec
                .and_then(|spec| spec.pod_preemption_policy.as_ref())
                .and_then(|policy| policy.disable_resize_preemption.as_ref())
                .is_some_and(|owners| !owners.is_empty()),
            images,
        }
    }
}

/// A node in the scheduler's cache, with its pods and the sums of their requests and host ports.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    pub name: String,
    /// The node's fields that affect scheduling. `None` for a node that pods are bound to but that does not exist (yet,
    /// or any more).
    pub spec: Option<NodeSpec>,
    pub requested: Resources,
    pub score_requested: (i64, i64),
    pub pods: HashMap<String, Arc<PodInfo>>,
    ports: UsedPorts,
}

impl NodeInfo {
    /// A node of which only the name is known.
    pub fn unknown(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Adds a pod's requests and ports.
    pub fn add(&mut self, pod: &Arc<PodInfo>) {
        self.requested.add(&pod.requests, 1);
        self.score_requested.0 += pod.score_requests.0;
        self.score_requested.1 += pod.score_requests.1;
        self.ports.add(&pod.ports);
        let before = self.pods.insert(pod.uid.clone(), Arc::clone(pod));
        debug_assert!(before.is_none(), "a pod is counted once");
    }

    /// Removes a pod's requests and ports.
    pub fn remove(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let pod = self.pods.remove(uid)?;
        self.requested.add(&pod.requests, -1);
        self.score_requested.0 -= pod.score_requests.0;
        self.score_requested.1 -= pod.score_requests.1;
        self.ports.remove(&pod.ports);
        Some(pod)
    }
}

/// A node as the filters see it for one pod: the node together with the nominated pods that count as placed on it.
#[derive(Clone, Copy)]
pub(super) struct Site<'a> {
    pub(super) slot: usize,
    pub(super) node: &'a NodeInfo,
    /// The nominated pods that count as placed on the node.
    pub(super) nominees: &'a [&'a PodInfo],
}

impl<'a> Site<'a> {
    /// The pods that are placed on the node, and those nominated to it.
    pub(super) fn pods(self) -> impl Iterator<Item = &'a PodInfo> {
        let placed = self.node.pods.values().map(Arc::as_ref);
        placed.chain(self.nominees.iter().copied())
    }

    pub(super) fn pod_count(self) -> usize {
        self.node.pods.len() + self.nominees.len()
    }

    /// The sum of the requests of the pods that are placed on the node or nominated to it.
    pub(super) fn requested(self) -> Cow<'a, Resources> {
        let mut requested = Cow::Borrowed(&self.node.requested);
        for nominee in self.nominees {
            requested.to_mut().add(&nominee.requests, 1);
        }
        requested
    }

    /// Whether a host port that the pod wants is taken, if the pod's profile checks that.
    #[inline]
    pub(super) fn port_taken(self, pod: &PodInfo) -> bool {
        if pod.ports.is_empty() || !pod.profile.filters.has(Plugin::NodePorts) {
            return false;
        }
        let mut reserved = UsedPorts::default();
        for nominee in self.nominees {
            reserved.add(&nominee.ports);
        }
        self.node.ports.conflicts(&pod.ports) || reserved.conflicts(&pod.ports)
    }

    /// Whether the node has room for one more pod with the requests of `pod`. `claimable` lists the extended resources
    /// that a ResourceClaim can provide instead of the node. There is always room if the pod's profile does not check it.
    #[inline]
    pub(super) fn has_room(self, pod: &PodInfo, claimable: &[String]) -> bool {
        let Some(spec) = &self.node.spec else {
            return false;
        };
        let fits = |used: &Resources| fits_beside(pod, &spec.allocatable, used, claimable);
        let has_room = self.pod_count() < spec.pods_limit
            && fits(&self.node.requested)
            && (self.nominees.is_empty() || fits(&self.requested()));
        has_room || !pod.profile.filters.has(Plugin::NodeResourcesFit)
    }
}

fn fits_beside(pod: &PodInfo, total: &Resources, used: &Resources, claimable: &[String]) -> bool {
    let wanted = &pod.requests;
    let room = |wanted: i64, total: i64, used: i64| wanted <= 0 || wanted <= total - used;
    room(wanted.cpu_milli, total.cpu_milli, used.cpu_milli)
        && room(wanted.memory, total.memory, used.memory)
        && room(wanted.ephemeral, total.ephemeral, used.ephemeral)
        && (wanted.extended.is_empty()
            || wanted
                .exceeding(total, used, claimable)
                .all(|short| pod.profile.fit.ignores(short.name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: the canonical form of the quantity 1000 is `1k`, which used to be read as room for no pods.
    #[test]
    fn allocatable_pods_is_a_quantity() {
        let node = serde_json::json!({"status": {"allocatable": {"pods": "1k"}}});
        let node = serde_json::from_value(node).expect("a node");
        assert_eq!(NodeSpec::read(&node).pods_limit, 1000);
    }
}
