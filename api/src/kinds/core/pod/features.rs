//! The fields of pods and pod templates whose features are off in Kubernetes 1.35.

use corten_json::Value;

use crate::strategy::disabled::{Feature, drop_unused};

const OF_SPEC: [Feature; 4] = [
    &["workloadRef"],
    &["volumes/*/projected/sources/*/clusterTrustBundle"],
    &["volumes/*/projected/sources/*/podCertificate"],
    &[
        "initContainers/*/lifecycle?/stopSignal",
        "containers/*/lifecycle?/stopSignal",
        "ephemeralContainers/*/lifecycle?/stopSignal",
    ],
];

const OF_STATUS: [Feature; 3] = [
    &["resources", "allocatedResources"],
    &["extendedResourceClaimStatus"],
    &[
        "initContainerStatuses/*/allocatedResourcesStatus",
        "containerStatuses/*/allocatedResourcesStatus",
        "ephemeralContainerStatuses/*/allocatedResourcesStatus",
    ],
];

/// Drops the disabled fields of the pod spec at the JSON pointer `spec`, unless `old` uses them.
pub(crate) fn drop_disabled(new: &mut Value, old: &Value, spec: &str) {
    drop_unused(new, old, spec, &OF_SPEC);
}

pub(super) fn drop_disabled_status(new: &mut Value, old: &Value) {
    drop_unused(new, old, "/status", &OF_STATUS);
}
