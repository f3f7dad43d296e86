//! Converts the typed Kubernetes API objects to and from JSON, with code that is compiled only once. See
//! docs/decisions/0033.
//!
//! Serde's code is generic, so each crate that decodes a Pod compiles a decoder of its own. The implementations in this
//! crate are not generic. Invariant: they give the same result as `serde_json` gives for the same type.

use k8s_openapi::api::{
    admissionregistration, apps, authentication, authorization, autoscaling, batch, certificates,
    coordination, core, discovery, networking, node, policy, resource, scheduling, storage,
    storagemigration,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A type that is read from JSON. Types of other crates take the default: `impl Decode for Widget {}`.
pub trait Decode: DeserializeOwned {
    /// Decodes one JSON document. Unknown fields are ignored.
    ///
    /// # Errors
    /// Fails if the text is not JSON, or if a field has the wrong type.
    fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        decode(json)
    }

    /// Decodes a parsed JSON value. The value is written as text and passed to [`Decode::from_json`], because a second
    /// decoder for each type would double the compiled code.
    ///
    /// # Errors
    /// Fails if a field has the wrong type.
    fn from_value(value: &Value) -> serde_json::Result<Self> {
        Self::from_json(value.to_string().as_bytes())
    }
}

/// A type that is written as JSON. Types of other crates take the default: `impl Encode for Widget {}`.
pub trait Encode: Serialize {
    /// The object as JSON, with `apiVersion` and `kind` if it has them.
    fn to_value(&self) -> Value {
        encode(self)
    }
}

/// Deserializes JSON bytes. The input is checked for UTF-8 once as a whole, which is faster than checking each string
/// in it.
fn decode<K: DeserializeOwned>(json: &[u8]) -> serde_json::Result<K> {
    serde_json::from_str(str::from_utf8(json).map_err(serde::de::Error::custom)?)
}

/// Frees the unused capacity of a decoded pod's lists. A decoded `Vec` has room for at least four items, and an item
/// such as a container takes up to kilobytes. The unused capacity was half of a cached pod's memory.
fn shrunk(mut pod: core::v1::Pod) -> core::v1::Pod {
    fn shrink<T>(list: &mut Option<Vec<T>>) -> &mut [T] {
        list.iter_mut().for_each(Vec::shrink_to_fit);
        list.as_deref_mut().unwrap_or_default()
    }
    shrink(&mut pod.metadata.owner_references);
    if let Some(spec) = &mut pod.spec {
        spec.containers.shrink_to_fit();
        for container in shrink(&mut spec.init_containers)
            .iter_mut()
            .chain(&mut spec.containers)
        {
            shrink(&mut container.env);
            shrink(&mut container.ports);
            shrink(&mut container.volume_mounts);
        }
        shrink(&mut spec.tolerations);
        shrink(&mut spec.volumes);
    }
    if let Some(status) = &mut pod.status {
        shrink(&mut status.conditions);
        for container in shrink(&mut status.init_container_statuses)
            .iter_mut()
            .chain(shrink(&mut status.container_statuses))
        {
            shrink(&mut container.volume_mounts);
        }
    }
    pod
}

fn encode(object: &(impl Serialize + ?Sized)) -> Value {
    serde_json::to_value(object).expect("API objects have string keys and finite numbers only")
}

macro_rules! compile_here {
    ($($kind:ty $(=> $then:ident)?),* $(,)?) => {$(
        impl Decode for $kind {
            fn from_json(json: &[u8]) -> serde_json::Result<Self> {
                decode(json)$(.map($then))?
            }
        }

        impl Encode for $kind {
            fn to_value(&self) -> Value {
                encode(self)
            }
        }
    )*};
}

// These are the kinds that components read or write as typed structs. Add a kind when the compiler reports that it
// lacks `Decode` or `Encode`.
compile_here![
    admissionregistration::v1::ValidatingAdmissionPolicy,
    admissionregistration::v1::ValidatingAdmissionPolicyBinding,
    apiregistration::v1::APIService,
    apps::v1::ControllerRevision,
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet,
    authentication::v1::TokenRequest,
    authorization::v1::SubjectAccessReview,
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::CronJob,
    batch::v1::Job,
    certificates::v1::CertificateSigningRequest,
    certificates::v1::ClusterTrustBundle,
    certificates::v1::PodCertificateRequest,
    coordination::v1::Lease,
    core::v1::ConfigMap,
    core::v1::Endpoints,
    core::v1::Event,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::PersistentVolume,
    core::v1::PersistentVolumeClaim,
    core::v1::Pod => shrunk,
    core::v1::PodTemplateSpec,
    core::v1::ReplicationController,
    core::v1::ResourceQuota,
    core::v1::Secret,
    core::v1::Service,
    core::v1::ServiceAccount,
    discovery::v1::EndpointSlice,
    networking::v1::IPAddress,
    networking::v1::Ingress,
    networking::v1::IngressClass,
    networking::v1::NetworkPolicy,
    networking::v1::ServiceCIDR,
    node::v1::RuntimeClass,
    policy::v1::PodDisruptionBudget,
    resource::v1::DeviceClass,
    resource::v1::DeviceTaintRule,
    resource::v1::ResourceClaim,
    resource::v1::ResourceClaimTemplate,
    resource::v1::ResourceSlice,
    storage::v1::CSIDriver,
    storage::v1::CSINode,
    storage::v1::CSIStorageCapacity,
    storage::v1::StorageClass,
    storage::v1::VolumeAttachment,
    storage::v1::VolumeAttributesClass,
    storagemigration::v1::StorageVersionMigration,
];

/// Implements `Decode` and `Encode` for the given kinds with the traits' default methods. Default methods are compiled
/// only in the crates that call them, so these kinds add no code to the components that do not use them.
macro_rules! compile_where_used {
    ($($kind:ty),* $(,)?) => {$(
        impl Decode for $kind {}
        impl Encode for $kind {}
    )*};
}

// Only tests or the `corten why` command use these kinds as typed structs, so their JSON codecs are compiled only in
// the crates that call them.
compile_where_used![
    admissionregistration::v1::MutatingWebhookConfiguration,
    admissionregistration::v1::ValidatingWebhookConfiguration,
    apiextensions::v1::CustomResourceDefinition,
    authentication::v1::SelfSubjectReview,
    authentication::v1::TokenReview,
    scheduling::v1::PriorityClass,
    scheduling::v1beta1::PodGroup,
];
