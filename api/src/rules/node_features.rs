//! What a node lists in `status.declaredFeatures`, and which of that a pod needs. A node's agent may be older than the API.

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};

use super::pod::{is_sidecar, may_restart_all};
use super::quantity::entries;
use super::resources::Field;

/// The node serves exec, attach and port-forward over WebSockets.
pub const WEBSOCKETS: &str = "ExtendWebSocketsToKubelet";
/// The node resizes `spec.resources`.
pub const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
/// The node resizes init containers that are no sidecars.
pub const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";
/// The node carries out [`super::pod::RESTART_ALL`].
pub const RESTART_ALL: &str = "RestartAllContainersOnContainerExits";

/// What a node must declare to be given this pod.
pub fn to_schedule(spec: &PodSpec) -> &'static [&'static str] {
    if may_restart_all(spec) {
        &[RESTART_ALL]
    } else {
        &[]
    }
}

/// What the pod's node must declare for this resize, sorted.
pub fn to_resize(new: &PodSpec, old: &PodSpec) -> Vec<&'static str> {
    let mut features = Vec::new();
    if differ(&new.resources, &old.resources) {
        features.push(POD_LEVEL_RESIZE);
    }
    let mut init = new
        .init_containers
        .iter()
        .flatten()
        .zip(old.init_containers.iter().flatten());
    if init.any(|(new, old)| !is_sidecar(old) && differ(&new.resources, &old.resources)) {
        features.push(INIT_CONTAINER_RESIZE);
    }
    features
}

fn differ(a: &Option<ResourceRequirements>, b: &Option<ResourceRequirements>) -> bool {
    [Field::Requests, Field::Limits]
        .into_iter()
        .any(|field| entries(field.of(a)).ne(entries(field.of(b))))
}
