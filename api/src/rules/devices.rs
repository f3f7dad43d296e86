//! Dynamic Resource Allocation: which ResourceClaims a pod uses, and what a claim's status says.

pub mod attributes;
pub mod binding;
pub mod capacity;
pub mod extended;
pub mod selector;
pub mod status;
pub mod taints;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClaim, DeviceRequestAllocationResult, ResourceClaim,
    ResourceClaimConsumerReference,
};

/// The finalizer that keeps an allocated ResourceClaim from being deleted. The scheduler adds it, and the claim
/// controller removes it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The annotation on a ResourceClaim that was created from a template. It holds the name of the claim's entry in the
/// pod's `spec.resourceClaims`.
pub const POD_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// With the value `true`, this namespace label permits admin access to devices.
pub const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";
/// The maximum number of devices in the allocation of one ResourceClaim.
pub const DEVICES_MAX: usize = 32;
/// The maximum number of consumers in a ResourceClaim's `status.reservedFor`.
pub const CONSUMERS_MAX: usize = 256;
/// The entry of `skipNodeOperations` with which a node does not ask a device's driver to prepare the device.
pub const SKIP_PREPARE: &str = "NodePrepareResources";
/// The entry of `skipNodeOperations` with which a node does not ask a device's driver to unprepare the device.
pub const SKIP_UNPREPARE: &str = "NodeUnprepareResources";
/// The entry of `skipNodeOperations` that stands for all operations.
pub const SKIP_ALL: &str = "*";

/// Identifies a DRA device by its driver, pool and device name.
pub type DeviceId<'a> = (&'a str, &'a str, &'a str);

/// An entry of a pod's `spec.resourceClaims`, resolved through the pod's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodClaim {
    /// The name of the entry in the pod's `spec.resourceClaims`, by which containers refer to the claim.
    pub entry: String,
    /// The name of the ResourceClaim, in the pod's namespace. `None` until the claim has been created from its
    /// template.
    pub claim: Option<String>,
    /// The name of the ResourceClaimTemplate, if the claim comes from a template. The pod must then own the claim.
    pub template: Option<String>,
}

impl PodClaim {
    /// The resource claims of a pod, except those that the pod's status marks as not needed.
    pub fn all_of(pod: &Pod) -> Vec<PodClaim> {
        let entries = pod
            .spec
            .iter()
            .flat_map(|spec| spec.resource_claims.iter().flatten());
        let statuses = pod
            .status
            .iter()
            .flat_map(|status| status.resource_claim_statuses.iter().flatten());
        let mut generated = BTreeMap::new();
        for status in statuses {
            generated
                .entry(status.name.as_str())
                .or_insert(&status.resource_claim_name);
        }
        entries
            .filter_map(|entry| {
                PodClaim::resolve(entry, generated.get(entry.name.as_str()).copied())
            })
            .collect()
    }

    /// Resolves one entry of a pod's `spec.resourceClaims`. `generated` is the claim's name from the pod's status, if
    /// the status lists the entry. Returns `None` if the status says that no claim is needed.
    fn resolve(entry: &PodResourceClaim, generated: Option<&Option<String>>) -> Option<PodClaim> {
        let claim = match (&entry.resource_claim_name, generated) {
            (None, Some(name)) => Some(name.clone()?),
            (named, _) => named.clone(),
        };
        Some(PodClaim {
            entry: entry.name.clone(),
            claim,
            template: entry.resource_claim_template_name.clone(),
        })
    }

    /// Whether the pod with this UID may use `claim` for this entry of its `spec.resourceClaims`. A claim that comes
    /// from a template must be owned by that pod.
    pub fn accepts(&self, claim: &ResourceClaim, pod_uid: &str) -> bool {
        self.template.is_none() || owning_pod(claim).is_some_and(|(_, uid)| uid == pod_uid)
    }
}

/// The name and UID of the pod that controls the claim.
pub fn owning_pod(claim: &ResourceClaim) -> Option<(&str, &str)> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| {
        owner.controller == Some(true) && owner.api_version == "v1" && owner.kind == "Pod"
    })?;
    Some((&owner.name, &owner.uid))
}

/// The ResourceClaim's `spec.devices`, which says what it requests.
pub fn requested(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

/// The devices that are allocated to a ResourceClaim. Empty while the claim is not allocated.
pub fn allocated_devices(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    allocation(claim).map(results).unwrap_or_default()
}

/// The driver, pool and name of an allocated device.
pub fn id_of(result: &DeviceRequestAllocationResult) -> DeviceId<'_> {
    (&result.driver, &result.pool, &result.device)
}

/// The ResourceClaim's `status.allocation`. `None` while the claim is not allocated.
pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// The devices of an allocation.
pub fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation
        .devices
        .as_ref()
        .and_then(|devices| devices.results.as_deref())
        .unwrap_or_default()
}

/// The consumers for which a ResourceClaim is reserved, from its `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim
        .status
        .as_ref()
        .and_then(|status| status.reserved_for.as_deref())
        .unwrap_or_default()
}

/// Whether the ResourceClaim is reserved for the pod with this UID.
pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    consumers(claim)
        .iter()
        .any(|consumer| consumer.uid == pod_uid)
}

/// Adds a pod to a ResourceClaim's `status.reservedFor`, unless the pod is already listed there.
pub fn reserve(claim: &mut ResourceClaim, pod_name: &str, pod_uid: &str) {
    if !is_reserved_for(claim, pod_uid) {
        let consumer = ResourceClaimConsumerReference {
            api_group: None,
            resource: "pods".to_owned(),
            name: pod_name.to_owned(),
            uid: pod_uid.to_owned(),
        };
        claim
            .status
            .get_or_insert_default()
            .reserved_for
            .get_or_insert_default()
            .push(consumer);
    }
}

/// Whether the claim has [`FINALIZER`].
pub fn has_finalizer(claim: &ResourceClaim) -> bool {
    claim
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|finalizer| finalizer == FINALIZER)
}

/// Whether `reference` refers to the ResourceClaim request `request`, which has the form `name` or `name/subrequest`. A
/// reference to a request also covers its subrequests.
pub fn refers_to(reference: &str, request: &str) -> bool {
    reference == request
        || request
            .split_once('/')
            .is_some_and(|(name, _)| name == reference)
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::rules::typed;

    #[test]
    fn only_claims_from_templates_take_their_name_from_the_status() {
        let template = |name| json!({"name": name, "resourceClaimTemplateName": "t"});
        let entries = [
            json!({"name": "a", "resourceClaimName": "shared"}),
            template("b"),
            template("c"),
            template("d"),
        ];
        let statuses = json!([{"name": "a", "resourceClaimName": "other"}, {"name": "b", "resourceClaimName": "made"}, {"name": "c"}]);
        let pod = typed(
            &json!({"spec": {"containers": [], "resourceClaims": entries}, "status": {"resourceClaimStatuses": statuses}}),
        );
        let claims = PodClaim::all_of(&pod);
        let names: Vec<_> = claims
            .iter()
            .map(|it| (&*it.entry, it.claim.as_deref()))
            .collect();
        assert_eq!(
            names,
            [("a", Some("shared")), ("b", Some("made")), ("d", None)]
        );
    }
}
