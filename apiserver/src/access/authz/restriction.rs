//! The NodeRestriction admission plugin: limits the content of writes by node agents, and keeps their keys their own.
//!
//! Invariant: an agent changes only its own Node, Lease and pods, and cannot set node labels that attract workloads
//! meant for other nodes.

use corten_api::codec::Decode;
use corten_api::json::Get;
use corten_api::meta;
use corten_api::references::{Referent, references_of};
use corten_api::rules::keys::{
    LABEL_ARCH, LABEL_ARCH_BETA, LABEL_HOSTNAME, LABEL_INSTANCE_TYPE, LABEL_INSTANCE_TYPE_BETA,
    LABEL_OS, LABEL_OS_BETA, LABEL_REGION, LABEL_REGION_BETA, LABEL_ZONE, LABEL_ZONE_BETA,
    MIRROR_POD,
};
use corten_api::rules::load_balancer::LEASE_LABEL;
use corten_api::rules::{MetaExt, wireguard};
use corten_json::Value;
use k8s_openapi::api::authentication::v1::BoundObjectReference;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;

use crate::access::user::User;

/// A create, update or delete, as the NodeRestriction admission plugin sees it.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The requesting user.
    pub user: &'a User,
    /// Whether the write is a create, an update or a delete. A patch counts as an update.
    pub operation: Operation,
    /// API group of the resource.
    pub group: &'a str,
    /// The plural name of the resource that is written, such as `pods`.
    pub resource: &'a str,
    /// The subresource that is written. Empty if the write is to the resource itself.
    pub subresource: &'a str,
    /// The name of the object that is written.
    pub name: &'a str,
    /// The stored object, for an update or a delete. For `pods/eviction` and `pods/binding`, the stored pod.
    pub old: Option<&'a Value>,
    /// The object to be stored.
    pub new: Option<&'a Value>,
}

impl Write<'_> {
    /// The name of the object that is written. A create has no name in its URL, so the name then comes from the new
    /// object.
    fn object_name(&self) -> &str {
        match self.name {
            "" => self.new.map_or("", |new| new.at("metadata").text("name")),
            name => name,
        }
    }
}

/// The type of write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// The creation of an object, or a POST to a subresource.
    Create,
    /// An update or a patch of an existing object.
    Update,
    /// A deletion.
    Delete,
}

/// Checks a write against the NodeRestriction rules. Other users than node agents only cannot set a node's key. The error is
/// the text that follows `... is forbidden: ` in the response.
pub fn check(write: &Write<'_>) -> Result<(), String> {
    let Some(node) = write.user.node_name() else {
        return key_in_status(write);
    };
    match (write.group, write.resource, write.subresource) {
        ("", "pods", sub) => pod(write, node, sub),
        ("", "nodes", _) => node_object(write, node),
        ("", "persistentvolumes" | "persistentvolumeclaims", _)
        | ("storage.k8s.io", "csinodes", _) => super::storage::restrict(write, node),
        ("", "serviceaccounts", "token") => token(write),
        ("certificates.k8s.io", "podcertificaterequests", _)
            if write.operation != Operation::Create =>
        {
            Err(format!("unexpected operation {:?}", write.operation))
        }
        ("coordination.k8s.io", "leases", _) => lease(write, node),
        _ => Ok(()),
    }
}

/// Checks that a user who is no node leaves the WireGuard key alone in a write of a Node's status. Monitors such as
/// node-problem-detector may write the status of all Nodes, and whoever sets a key gets the traffic of that node's pods.
fn key_in_status(write: &Write<'_>) -> Result<(), String> {
    if (write.group, write.resource, write.subresource) != ("", "nodes", "status") {
        return Ok(());
    }
    let key = |node| meta::annotation(node, wireguard::ANNOTATION);
    if write.old.map(key) == write.new.map(key) {
        return Ok(());
    }
    Err(format!(
        "only the node itself may change the annotation {} through its status",
        wireguard::ANNOTATION
    ))
}

fn pod(write: &Write<'_>, node: &str, subresource: &str) -> Result<(), String> {
    match (subresource, write.operation) {
        ("", Operation::Create) => new_pod(write.new, node),
        ("", Operation::Delete)
        | ("status", Operation::Update)
        | ("eviction", Operation::Create) => {
            match write.old {
                Some(old) if *old.at("spec").at("nodeName") == node => {}
                Some(_) => {
                    let what = match subresource {
                        "" => "delete pods",
                        "status" => "update pod status for pods",
                        _ => "evict pods",
                    };
                    return Err(format!(
                        "node {node:?} can only {what} with spec.nodeName set to itself"
                    ));
                }
                None => return Ok(()),
            }
            // A node may not change the fields below through `pods/status`. With labels it could draw the traffic of
            // Services to its pod, and the resource claim statuses decide which ResourceClaims the node may read.
            let update = write.old.zip(write.new).filter(|_| subresource == "status");
            for (field, what) in [
                ("/metadata/labels", "labels"),
                ("/metadata/ownerReferences", "owner references"),
                ("/status/resourceClaimStatuses", "resource claim statuses"),
                (
                    "/status/extendedResourceClaimStatus",
                    "extended resource claim status",
                ),
            ] {
                if update.is_some_and(|(old, new)| old.pointer(field) != new.pointer(field)) {
                    return Err(format!(
                        "node {node:?} cannot update {what} through pod status"
                    ));
                }
            }
            Ok(())
        }
        (sub, operation) => Err(format!(
            "unexpected operation {operation:?} on pod subresource {sub:?}"
        )),
    }
}

/// Checks a pod that a node agent creates. It must be a mirror pod that is bound to the agent's node and references no
/// other API objects.
fn new_pod(object: Option<&Value>, node: &str) -> Result<(), String> {
    let Pod { metadata, spec, .. } = typed(object)?;
    let spec = spec.unwrap_or_default();
    if metadata.annotation(MIRROR_POD).is_none() {
        return Err(format!(
            "pod does not have {MIRROR_POD:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    if spec.node_name.as_deref() != Some(node) {
        return Err(format!(
            "node {node:?} can only create pods with spec.nodeName set to itself"
        ));
    }
    owned_by_node(&metadata, node)?;
    // A mirror pod may not reference API objects, because the node authorizer would then let the node agent read them.
    let named = object
        .into_iter()
        .flat_map(|pod| references_of(pod.at("spec")));
    let first = named.map(|(referent, _)| referent).min();
    if let Some(referent) = first {
        let what = match referent {
            Referent::ServiceAccount => "a service account",
            Referent::Secret => "secrets",
            Referent::ConfigMap => "configmaps",
            Referent::Claim => "persistentvolumeclaims",
            Referent::ResourceClaim => "resourceclaims",
        };
        return Err(format!(
            "node {node:?} can not create pods that reference {what}"
        ));
    }
    let refers = |volume: &Volume| {
        volume.secret.is_some()
            || volume.config_map.is_some()
            || volume.persistent_volume_claim.is_some()
            || volume.projected.is_some()
            || volume.csi.is_some()
            || volume.ephemeral.is_some()
    };
    if spec
        .resource_claims
        .is_some_and(|claims| !claims.is_empty())
        || spec.volumes.iter().flatten().any(refers)
    {
        return Err(format!(
            "node {node:?} can not create pods that reference API objects"
        ));
    }
    Ok(())
}

/// Checks that a mirror pod's only owner is its Node, as controller. Otherwise a workload controller could own or adopt
/// the mirror pod, count it as a replica, and delete a real pod.
fn owned_by_node(pod: &ObjectMeta, node: &str) -> Result<(), String> {
    match pod.owner_references.as_deref() {
        Some([owner])
            if owner.api_version == "v1"
                && owner.kind == "Node"
                && owner.name == node
                && owner.controller == Some(true)
                && owner.block_owner_deletion != Some(true) =>
        {
            Ok(())
        }
        _ => Err(format!(
            "node {node:?} can only create pods with a single controller owner reference set to itself, without blockOwnerDeletion"
        )),
    }
}

fn node_object(write: &Write<'_>, node: &str) -> Result<(), String> {
    let name = write.object_name();
    if name != node {
        return Err(format!(
            "node {node:?} is not allowed to modify node {name:?}"
        ));
    }
    if write.new.is_none() {
        return Ok(());
    }
    let old: Node = typed(write.old)?;
    let new: Node = typed(write.new)?;
    let old_spec = old.spec.unwrap_or_default();
    let new_spec = new.spec.unwrap_or_default();
    if write.operation == Operation::Update && write.subresource.is_empty() {
        if old_spec.taints != new_spec.taints {
            return Err(format!("node {node:?} is not allowed to modify taints"));
        }
        if old_spec.config_source != new_spec.config_source {
            return Err(format!(
                "node {node:?} is not allowed to update spec.configSource"
            ));
        }
    }
    // Every host routes a node's pod CIDRs to that node, so only the node IPAM controller and administrators may assign
    // them.
    if (old_spec.pod_cidr, old_spec.pod_cidrs) != (new_spec.pod_cidr, new_spec.pod_cidrs) {
        return Err(format!("node {node:?} is not allowed to set its pod CIDRs"));
    }
    if old.metadata.owner_references != new.metadata.owner_references {
        return Err(format!(
            "node {node:?} is not allowed to modify ownerReferences"
        ));
    }
    // With a finalizer, a node would stay a peer of the others after its Node was deleted.
    let had = old.metadata.finalizers.as_deref().unwrap_or_default();
    if new
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|it| !had.contains(it))
    {
        return Err(format!("node {node:?} is not allowed to add finalizers"));
    }
    let mut forbidden = changed_labels(old.metadata, new.metadata);
    forbidden.retain(|label| !may_set(label));
    if forbidden.is_empty() {
        return Ok(());
    }
    forbidden.sort();
    Err(format!(
        "node {node:?} is not allowed to modify labels: {}",
        forbidden.join(", ")
    ))
}

fn changed_labels(old: ObjectMeta, new: ObjectMeta) -> Vec<String> {
    let old = old.labels.unwrap_or_default();
    let new = new.labels.unwrap_or_default();
    let keys = old
        .keys()
        .chain(new.keys().filter(|key| !old.contains_key(*key)));
    keys.filter(|key| old.get(*key) != new.get(*key))
        .cloned()
        .collect()
}

/// Whether a node may set `label` on its own Node. Labels in the domains `kubernetes.io` and `k8s.io` are reserved,
/// except for those that a kubelet normally sets.
pub fn may_set(label: &str) -> bool {
    const OWN: [&str; 12] = [
        LABEL_HOSTNAME,
        LABEL_ARCH,
        LABEL_OS,
        LABEL_ARCH_BETA,
        LABEL_OS_BETA,
        LABEL_INSTANCE_TYPE,
        LABEL_INSTANCE_TYPE_BETA,
        LABEL_ZONE,
        LABEL_REGION,
        LABEL_ZONE_BETA,
        LABEL_REGION_BETA,
        "node.kubernetes.io/windows-build",
    ];
    // A node may not give itself the ingress label, because the label gives access to the TLS certificates of all
    // Ingresses.
    if label == corten_api::rules::ingress::NODE_LABEL {
        return false;
    }
    let Some((domain, _)) = label.split_once('/') else {
        return true;
    };
    let within = |of: &str| {
        domain == of
            || domain
                .strip_suffix(of)
                .is_some_and(|rest| rest.ends_with('.'))
    };
    if !within("kubernetes.io") && !within("k8s.io") {
        return true;
    }
    // Node agents may set the well-known labels and labels under `kubelet.kubernetes.io` and `node.kubernetes.io`. All
    // other reserved labels, including those under `node-restriction.kubernetes.io`, are refused.
    OWN.contains(&label) || within("kubelet.kubernetes.io") || within("node.kubernetes.io")
}

/// Checks that a service account token that a node agent requests is bound to a pod. The token issuer checks that the
/// pod runs on the agent's node.
fn token(write: &Write<'_>) -> Result<(), String> {
    // Only `boundObjectRef` is decoded, because client-go sends a status that the `TokenRequest` type cannot decode.
    let bound = write.new.map(|new| new.at("spec").at("boundObjectRef"));
    let bound = bound
        .and_then(|it| BoundObjectReference::deserialize(it).ok())
        .unwrap_or_default();
    if bound.kind.as_deref() != Some("Pod") {
        return Err("node requested token not bound to a pod".to_owned());
    }
    if bound.uid.is_none_or(|uid| uid.is_empty()) {
        return Err("node requested token with a pod binding without a uid".to_owned());
    }
    if bound.name.is_none_or(|name| name.is_empty()) {
        return Err("node requested token with a pod binding without a name".to_owned());
    }
    Ok(())
}

/// Checks a node's update of the Lease for a load balancer address. The node may only acquire, renew or release the
/// Lease. It may not change the metadata, which tells all nodes which address to announce.
fn address_lease(old: Lease, new: Lease, node: &str) -> Result<(), String> {
    let fixed = |metadata: ObjectMeta| {
        (
            metadata.labels,
            metadata.annotations,
            metadata.finalizers,
            metadata.owner_references,
        )
    };
    let holder = new
        .spec
        .and_then(|it| it.holder_identity)
        .unwrap_or_default();
    if fixed(old.metadata) == fixed(new.metadata) && (holder == node || holder.is_empty()) {
        return Ok(());
    }
    Err("can only acquire, renew or release the lease of a load balancer address".to_owned())
}

fn lease(write: &Write<'_>, node: &str) -> Result<(), String> {
    if let (Some(old), Some(_)) = (write.old, write.new)
        && old.at("metadata").at("labels").has(LEASE_LABEL)
    {
        return address_lease(typed(write.old)?, typed(write.new)?, node);
    }
    let name = write.object_name();
    if name == node {
        return Ok(());
    }
    Err("can only access node lease with the same name as the requesting node".to_owned())
}

/// Decodes `object` into the API type `K`, or returns the default value for `None`.
///
/// The NodeRestriction checks compare typed fields, because with untyped JSON a misspelt key would make two objects
/// look the same. Node heartbeats and pod status updates are too frequent to decode, and are checked as JSON.
fn typed<K: Decode + Default>(object: Option<&Value>) -> Result<K, String> {
    let decoded = object.map(|it| K::from_json(&it.to_vec())).transpose();
    decoded
        .map(Option::unwrap_or_default)
        .map_err(|error| format!("cannot read the object: {error}"))
}
