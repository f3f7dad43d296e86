//! The scheduler's copy of the objects of Dynamic Resource Allocation, with the allocations that it has assumed.
//! Invariant: no device, capacity or counter in a stored or assumed allocation is allocated again, except for admin access.

pub(super) mod census;
mod extended;
pub mod filter;
mod inventory;
mod pick;
mod request;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corten_api::rules::devices::{PodClaim, allocation};
use corten_client::ObjectName;
use corten_client::cache::Change;
use k8s_openapi::api::core::v1::ContainerExtendedResourceRequest;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice,
};

use self::inventory::Slice;
use super::pod::PodInfo;

/// A watch event for one of the objects of Dynamic Resource Allocation.
pub enum Update {
    Claim(Change<ResourceClaim>),
    Slice(Change<ResourceSlice>),
    Class(Change<DeviceClass>),
    Rule(Change<DeviceTaintRule>),
}

/// What must be written to one ResourceClaim before its pod is bound.
#[derive(Clone, Debug)]
pub struct Reservation {
    /// The ResourceClaim to write. If it has no UID, it has yet to be created.
    pub claim: Arc<ResourceClaim>,
    /// The allocation to write to the claim. `None` if the claim is already allocated. The pods of a gang that use one
    /// claim share its new allocation.
    pub new_allocation: Option<Arc<AllocationResult>>,
    /// The mappings from containers' extended resources to the claim's requests, for the pod's status. `None` unless
    /// this is the claim for the pod's extended resources.
    pub mappings: Option<Vec<ContainerExtendedResourceRequest>>,
}

/// The scheduler's cache of the `resource.k8s.io` objects, with the device allocations that it has assumed.
#[derive(Clone, Debug, Default)]
pub struct Devices {
    claims: HashMap<ObjectName, Arc<ResourceClaim>>,
    classes: HashMap<String, Arc<DeviceClass>>,
    rules: HashMap<String, Arc<DeviceTaintRule>>,
    /// The ResourceSlices, ordered by name so that allocations are reproducible.
    slices: BTreeMap<String, Slice>,
    assumed: HashMap<ObjectName, AssumedAllocation>,
}

/// A device allocation that the scheduler has decided on, but that no watch event has shown yet.
#[derive(Clone, Debug)]
struct AssumedAllocation {
    allocation: Arc<AllocationResult>,
    /// The UIDs of the pods whose pre-bind step writes this allocation.
    pods: Vec<String>,
    /// The PodGroup of the pods that write this allocation. Other pods of the group may use the claim at once. They are
    /// placed before anything is written, so they cannot wait for the watch event as other pods do.
    group: Option<ObjectName>,
}

impl Reservation {
    /// The allocation that the claim has or will get.
    pub fn allocation(&self) -> Option<&AllocationResult> {
        allocation(&self.claim).or(self.new_allocation.as_deref())
    }
}

impl Devices {
    /// Applies a watch event.
    pub fn apply(&mut self, update: Update) {
        match update {
            Update::Claim(change) => {
                let name = ObjectName::of(&**change.object());
                let claim = change.object();
                if change.is_removed() || allocation(claim).is_some() {
                    self.assumed.remove(&name);
                }
                if change.is_removed() {
                    self.claims.remove(&name)
                } else {
                    self.claims.insert(name, claim.clone())
                };
            }
            Update::Slice(Change::Deleted(slice)) => {
                drop(self.slices.remove(&ObjectName::of(&*slice).name))
            }
            Update::Slice(change) => {
                let slice = change.object();
                self.slices
                    .insert(ObjectName::of(&**slice).name, Slice::new(slice));
            }
            Update::Rule(Change::Deleted(rule)) => {
                drop(self.rules.remove(&ObjectName::of(&*rule).name))
            }
            Update::Rule(change) => {
                let rule = change.object();
                self.rules
                    .insert(ObjectName::of(&**rule).name, rule.clone());
            }
            Update::Class(Change::Deleted(class)) => {
                drop(self.classes.remove(&ObjectName::of(&*class).name))
            }
            Update::Class(change) => {
                let class = change.object();
                self.classes
                    .insert(ObjectName::of(&**class).name, class.clone());
            }
        }
    }

    /// Whether a ResourceClaim of the pod does not exist, is being deleted, or was made for another pod.
    pub fn lacks_claim_of(&self, pod: &PodInfo) -> bool {
        let mut entries = pod.device_claims.iter();
        entries.any(|entry| self.claim_of(pod, entry).is_err())
    }

    /// The claim behind an entry of the pod's `resourceClaims`, or why it has none.
    fn claim_of(&self, pod: &PodInfo, entry: &PodClaim) -> Result<&Arc<ResourceClaim>, String> {
        let Some(name) = &entry.claim else {
            let entry = &entry.entry;
            return Err(format!(
                "the ResourceClaim for {entry:?} is not created yet"
            ));
        };
        let problem = match self.claims.get(&ObjectName::new(&pod.namespace, name)) {
            None => "not found",
            Some(claim) if !entry.accepts(claim, &pod.uid) => "was not created for this pod",
            Some(claim) if claim.metadata.deletion_timestamp.is_some() => "is being deleted",
            Some(claim) => return Ok(claim),
        };
        Err(format!("resourceclaim {name:?} {problem}"))
    }

    /// The claim's stored or assumed allocation.
    pub fn allocation_of<'a>(&'a self, claim: &'a ResourceClaim) -> Option<&'a AllocationResult> {
        allocation(claim).or_else(|| Some(&*self.assumed.get(&ObjectName::of(claim))?.allocation))
    }

    /// Marks the devices of the new allocations in `reservations` as taken, while the pod's pre-bind step writes these
    /// allocations.
    pub fn assume(&mut self, pod: &PodInfo, reservations: &[Reservation]) {
        for new in reservations {
            let Some(allocation) = &new.new_allocation else {
                continue;
            };
            let assumed = self
                .assumed
                .entry(ObjectName::of(&*new.claim))
                .or_insert_with(|| AssumedAllocation {
                    allocation: Arc::clone(allocation),
                    pods: Vec::new(),
                    group: pod.group.clone(),
                });
            assumed.pods.push(pod.uid.clone());
        }
    }

    /// Frees the pod's assumed allocations that its pre-bind step did not write. Written allocations stay assumed until
    /// their watch event is applied. Returns whether any allocation was freed.
    pub fn finish(&mut self, pod_uid: &str, is_written: impl Fn(&ObjectName) -> bool) -> bool {
        let before = self.assumed.len();
        self.assumed.retain(|claim, assumed| {
            assumed
                .pods
                .retain(|uid| uid != pod_uid || is_written(claim));
            !assumed.pods.is_empty()
        });
        self.assumed.len() < before
    }
}
