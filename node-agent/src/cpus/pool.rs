//! Decides which containers get exclusive CPUs, and which ones. Pure.
//!
//! Invariant: a CPU belongs to at most one pod, and a reserved CPU to none. So the shared CPUs are never empty.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::rules::container::{ContainerKind, containers};
use corten_api::rules::qos::QosClass;
use corten_api::rules::resources::has_pod_level;
use corten_api::rules::{MetaExt, quantity};
use k8s_openapi::api::core::v1::{Container, Pod};

use super::set::CpuSet;
use super::topology::Topology;

/// The exclusive CPUs of one pod, by container name. Containers on the shared CPUs are not listed.
pub(super) type Assignment = BTreeMap<String, CpuSet>;

/// The NUMA nodes of the devices of a pod's containers, by container name.
pub type DeviceNodes = BTreeMap<String, BTreeSet<u32>>;

/// The node has too few free CPUs for a container. The text is the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough cpus available to satisfy request: requested={requested}, available={available}"
)]
pub struct NotEnoughCpus {
    requested: usize,
    available: usize,
}

/// The CPUs of a node, and the pods that have some of them for themselves.
#[derive(Debug)]
pub(super) struct Pool {
    topology: Topology,
    /// The CPUs that can become exclusive, which are all but the reserved ones.
    allocatable: CpuSet,
    /// The assignments by pod UID.
    pods: BTreeMap<String, Assignment>,
}

impl Pool {
    /// A pool without pods. The `reserved` CPUs stay shared for ever, and must not be empty.
    pub(super) fn new(topology: Topology, reserved: &CpuSet) -> Self {
        Self {
            allocatable: &topology.cpus() - reserved,
            topology,
            pods: BTreeMap::new(),
        }
    }

    /// The CPUs that can become exclusive, whether or not they are now.
    pub(super) fn allocatable(&self) -> &CpuSet {
        &self.allocatable
    }

    /// The CPUs of all containers that have no exclusive ones. They include the reserved CPUs.
    pub(super) fn shared(&self) -> CpuSet {
        &self.topology.cpus() - &union(self.pods.values())
    }

    /// The exclusive CPUs of the pod with this `uid`, if it has any.
    pub(super) fn assignment(&self, uid: &str) -> Option<&Assignment> {
        self.pods.get(uid)
    }

    /// Whether each container of the pod has as many exclusive CPUs as it should.
    pub(super) fn is_served(&self, pod: &Pod) -> bool {
        let assignment = self.assignment(pod.metadata.uid()).into_iter().flatten();
        let held = assignment.map(|(name, cpus)| (name.clone(), cpus.len()));
        let wanted = requests(pod).into_iter();
        BTreeMap::from_iter(held) == wanted.map(|it| (it.container, it.count)).collect()
    }

    /// Chooses the exclusive CPUs of all containers of a pod, in place of those that the pod has. Each container gets
    /// as many as possible from the NUMA nodes of its devices. Nothing changes if there are too few.
    pub(super) fn assign(&mut self, pod: &Pod, devices: &DeviceNodes) -> Result<(), NotEnoughCpus> {
        let uid = pod.metadata.uid();
        let others = self.pods.iter().filter(|(other, _)| *other != uid);
        let mut available = &self.allocatable - &union(others.map(|(_, cpus)| cpus));
        let mut assignment = Assignment::new();
        for request in requests(pod) {
            let numa_nodes = devices.get(&request.container).cloned().unwrap_or_default();
            let near = self.topology.in_numa_nodes(&available, &numa_nodes);
            let near = self.topology.choose(&near, request.count);
            let missing = request.count - near.len();
            let others = &available - &near;
            if others.len() < missing {
                return Err(NotEnoughCpus {
                    requested: missing,
                    available: others.len(),
                });
            }
            let cpus = &near | &self.topology.choose(&others, missing);
            // An init container has ended when the next container starts, so that one may get the same CPUs.
            if request.kind != ContainerKind::Init {
                available = &available - &cpus;
            }
            assignment.insert(request.container, cpus);
        }
        self.release(uid);
        if !assignment.is_empty() {
            self.pods.insert(uid.to_owned(), assignment);
        }
        Ok(())
    }

    /// Takes over an assignment of an earlier agent. Returns false if one of its CPUs has become offline, reserved or
    /// another pod's.
    pub(super) fn restore(&mut self, uid: &str, assignment: Assignment) -> bool {
        let free = &self.allocatable - &union(self.pods.values());
        let is_valid = union([&assignment]).is_subset(&free);
        if is_valid {
            self.pods.insert(uid.to_owned(), assignment);
        }
        is_valid
    }

    /// Makes the exclusive CPUs of a pod shared again.
    pub(super) fn release(&mut self, uid: &str) {
        self.pods.remove(uid);
    }

    /// Releases the CPUs of all pods but those for whose UID `is_active` is true.
    pub(super) fn retain(&mut self, is_active: impl Fn(&str) -> bool) {
        self.pods.retain(|uid, _| is_active(uid));
    }
}

/// A container that must get exclusive CPUs.
pub(super) struct Request {
    kind: ContainerKind,
    container: String,
    count: usize,
}

/// The containers of a pod that must get exclusive CPUs, in the order in which they start. These are the containers of
/// a Guaranteed pod that request whole CPUs. As with the kubelet, a pod with pod-level resources has none.
pub(super) fn requests(pod: &Pod) -> Vec<Request> {
    if QosClass::of(pod) != QosClass::Guaranteed || pod.spec.as_ref().is_some_and(has_pod_level) {
        return Vec::new();
    }
    let request = |(kind, container): (ContainerKind, Container)| {
        let milli = cpu_request(&container).filter(|milli| *milli > 0 && milli % 1000 == 0)?;
        Some(Request {
            kind,
            container: container.name,
            count: usize::try_from(milli / 1000).ok()?,
        })
    };
    containers(pod).into_iter().filter_map(request).collect()
}

/// A container's CPU request in thousandths of a CPU.
pub(super) fn cpu_request(container: &Container) -> Option<i64> {
    quantity::of(container.resources.as_ref()?.requests.as_ref(), "cpu")
}

/// All CPUs that occur in these assignments.
fn union<'a>(assignments: impl IntoIterator<Item = &'a Assignment>) -> CpuSet {
    let sets = assignments.into_iter().flat_map(Assignment::values);
    sets.flat_map(|cpus| cpus.iter().copied()).collect()
}
