//! The features that a node lists in `status.declaredFeatures`, and which of those features a pod needs. A node's agent
//! may be older than the API server.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};

use super::pod::{is_sidecar, may_restart_all};
use super::quantity::entries;
use super::resources::Field;
use crate::quantity::Quantity;

/// The feature that a node declares if it honours the `skipNodeOperations` of allocated devices.
pub const OPTIONAL_DEVICE_OPERATIONS: &str = "DRAOptionalNodeOperations";
/// The feature that a node declares if it serves exec, attach and port-forward over WebSockets.
pub const WEBSOCKETS: &str = "ExtendWebSocketsToKubelet";
/// The feature that a node declares if it can resize a pod's pod-level `spec.resources` in place.
pub const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
/// The feature that a node declares if it can resize init containers that are not sidecars in place.
pub const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";
/// The feature that a node declares if it can change the size of a memory-backed `emptyDir` volume in place.
pub const VOLUME_RESIZE: &str = "InPlacePodVerticalScalingMemoryBackedVolumes";
/// The feature that a node declares if it supports the restart rule action [`super::pod::RESTART_ALL`].
pub const RESTART_ALL: &str = "RestartAllContainersOnContainerExits";

/// The features that a node must declare for a pod with this spec to be scheduled on it.
pub fn to_schedule(spec: &PodSpec) -> &'static [&'static str] {
    if may_restart_all(spec) {
        &[RESTART_ALL]
    } else {
        &[]
    }
}

/// The features that a pod's node must declare for a resize from the spec `old` to the spec `new`, sorted.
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
    let before = memory_volumes(old);
    let mut volumes = memory_volumes(new).into_iter();
    if volumes.any(|(name, size)| before.get(name).is_some_and(|old| *old != size)) {
        features.push(VOLUME_RESIZE);
    }
    features
}

/// The `sizeLimit` of each memory-backed `emptyDir` volume of a pod, by the volume's name.
fn memory_volumes(spec: &PodSpec) -> BTreeMap<&str, Option<Quantity>> {
    let mut sizes = BTreeMap::new();
    for volume in spec.volumes.iter().flatten() {
        if let Some(source) = &volume.empty_dir
            && source.medium.as_deref() == Some("Memory")
        {
            let size = source.size_limit.as_ref();
            let size = size.and_then(|size| size.0.parse::<Quantity>().ok());
            sizes.insert(volume.name.as_str(), size);
        }
    }
    sizes
}

fn differ(a: &Option<ResourceRequirements>, b: &Option<ResourceRequirements>) -> bool {
    [Field::Requests, Field::Limits]
        .into_iter()
        .any(|field| entries(field.of(a)).ne(entries(field.of(b))))
}

#[cfg(test)]
mod tests {
    use corten_json::{Value, json};

    use super::*;
    use crate::rules::json::spec_for_resize;
    use crate::rules::resources::requests_differ;

    #[test]
    fn a_new_size_of_a_memory_backed_volume_needs_a_feature_but_no_capacity() {
        let spec = |size: Value| {
            let volume = json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": size}});
            spec_for_resize(&json!({"volumes": [volume]}))
        };
        let old = spec(json!("1Gi"));
        assert!(to_resize(&spec(json!("1024Mi")), &old).is_empty());
        for new in [spec(json!("2Gi")), spec(Value::Null)] {
            assert_eq!(to_resize(&new, &old), [VOLUME_RESIZE]);
            assert!(!requests_differ(&new, &old));
        }
    }
}
