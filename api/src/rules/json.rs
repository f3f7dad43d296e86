//! Adapters that apply the rules for typed pods to the JSON objects that the API server works on.
//!
//! Deserializing a whole pod would slow down every write, so only the fields that a rule reads are converted. The
//! tests of each rule run their cases through both forms, which catches a field that is missing or misspelt here.

use corten_json::{Text, Value};
use k8s_openapi::api::core::v1::{
    Container, ContainerStatus, EmptyDirVolumeSource, Pod, PodCondition, PodSpec, PodStatus,
    ResourceRequirements, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::keys::LABEL_SIMULATED_NODE;
use super::qos::QosClass;
use super::quantity::ResourceList;
use super::{pod, simulated_node};
use crate::json::Get;

/// Whether a pod that is given as JSON has succeeded or failed. The typed counterpart is [`pod::is_terminal`].
pub fn is_terminal(pod: &Value) -> bool {
    pod::is_terminal_phase(pod.at("status").text("phase"))
}

/// [`simulated_node::is_simulated`] for a JSON node.
pub fn is_simulated_node(node: &Value) -> bool {
    node.at("metadata").at("labels").text(LABEL_SIMULATED_NODE) == simulated_node::LABEL_VALUE
}

/// [`pod::is_ready`] for a JSON pod.
pub fn is_ready(pod: &Value) -> bool {
    pod::is_ready(&Pod {
        status: Some(conditions(pod.at("status"))),
        ..Pod::default()
    })
}

/// [`pod::is_sidecar`] for a JSON init container.
pub(crate) fn is_sidecar(init_container: &Value) -> bool {
    pod::is_sidecar_policy(init_container.opt_text("restartPolicy"))
}

/// The indexes of the entries in an init container's `resizePolicy` that say `RestartContainer`. Empty for a sidecar,
/// which may be restarted.
pub(crate) fn restarting_init_policies(container: &Value) -> impl Iterator<Item = usize> {
    let policies = container.list("resizePolicy").iter().enumerate();
    policies
        .filter(move |(_, policy)| {
            policy.text("restartPolicy") == "RestartContainer" && !is_sidecar(container)
        })
        .map(|(at, _)| at)
}

/// Whether a JSON pod spec has a container restart rule with the action `RestartAllContainers`. The typed counterpart
/// is [`pod::may_restart_all`].
pub(crate) fn may_restart_all(spec: &Value) -> bool {
    let containers = spec
        .list("containers")
        .iter()
        .chain(spec.list("initContainers"));
    containers
        .flat_map(|it| it.list("restartPolicyRules"))
        .any(|rule| rule.text("action") == pod::RESTART_ALL)
}

/// [`QosClass::of`] for a JSON pod spec.
pub(crate) fn qos_class(spec: &Value) -> QosClass {
    QosClass::of_spec(&spec_resources(spec))
}

/// Converts a JSON pod into a typed `Pod` that has only the fields that [`super::resources`] reads.
pub(crate) fn pod_resources(pod: &Value) -> Pod {
    let status = pod.at("status");
    let statuses = |key| Some(status.list(key).iter().map(container_status).collect());
    Pod {
        spec: Some(spec_resources(pod.at("spec"))),
        status: Some(PodStatus {
            container_statuses: statuses("containerStatuses"),
            init_container_statuses: statuses("initContainerStatuses"),
            resources: status.opt("resources").map(requirements),
            allocated_resources: resource_list(status.at("allocatedResources")),
            ..conditions(status)
        }),
        ..Pod::default()
    }
}

/// Converts a JSON pod spec into a typed `PodSpec` that has only the fields that [`super::resources`] reads.
pub fn spec_resources(spec: &Value) -> PodSpec {
    let containers = |key| spec.list(key).iter().map(container).collect();
    PodSpec {
        containers: containers("containers"),
        init_containers: Some(containers("initContainers")),
        resources: spec.opt("resources").map(requirements),
        overhead: resource_list(spec.at("overhead")),
        ..PodSpec::default()
    }
}

/// Converts a JSON pod spec into a typed `PodSpec` that has only what a resize may change: the fields of
/// [`spec_resources`], and the medium and size of each `emptyDir` volume.
pub fn spec_for_resize(spec: &Value) -> PodSpec {
    let convert = |volume: &Value| Volume {
        name: volume.text("name").to_owned(),
        empty_dir: volume.opt("emptyDir").map(|source| EmptyDirVolumeSource {
            medium: source.opt_text("medium").map(str::to_owned),
            size_limit: source.opt("sizeLimit").map(quantity),
            ..EmptyDirVolumeSource::default()
        }),
        ..Volume::default()
    };
    PodSpec {
        volumes: Some(spec.list("volumes").iter().map(convert).collect()),
        ..spec_resources(spec)
    }
}

fn container(container: &Value) -> Container {
    Container {
        name: container.text("name").to_owned(),
        restart_policy: container.opt_text("restartPolicy").map(str::to_owned),
        resources: container.opt("resources").map(requirements),
        ..Container::default()
    }
}

fn container_status(status: &Value) -> ContainerStatus {
    ContainerStatus {
        name: status.text("name").to_owned(),
        resources: status.opt("resources").map(requirements),
        allocated_resources: resource_list(status.at("allocatedResources")),
        ..ContainerStatus::default()
    }
}

fn conditions(status: &Value) -> PodStatus {
    let convert = |condition: &Value| PodCondition {
        type_: condition.text("type").to_owned(),
        status: condition.text("status").to_owned(),
        reason: condition.opt_text("reason").map(str::to_owned),
        ..PodCondition::default()
    };
    PodStatus {
        conditions: Some(status.list("conditions").iter().map(convert).collect()),
        ..PodStatus::default()
    }
}

fn requirements(resources: &Value) -> ResourceRequirements {
    ResourceRequirements {
        requests: resource_list(resources.at("requests")),
        limits: resource_list(resources.at("limits")),
        claims: None,
    }
}

fn resource_list(list: &Value) -> Option<ResourceList> {
    let convert = |(name, value): (&Text, &Value)| (name.to_string(), quantity(value));
    Some(list.as_object()?.iter().map(convert).collect())
}

fn quantity(value: &Value) -> Quantity {
    Quantity(match value {
        Value::String(text) => text.trim().to_owned(),
        number => number.to_string(),
    })
}
