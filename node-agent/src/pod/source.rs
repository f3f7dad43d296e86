//! Tells the pods that come from the node's own files from those that come from the API.

use corten_api::rules::MetaExt;
use k8s_openapi::api::core::v1::Pod;

/// The kubelet's annotation that says where a pod comes from.
pub(crate) const SOURCE_ANNOTATION: &str = "kubernetes.io/config.source";
/// The value of [`SOURCE_ANNOTATION`] for a static pod.
pub(crate) const SOURCE_FILE: &str = "file";

/// Whether the pod is a static pod. Anybody can give a pod the annotation, but every pod from the API has a version.
pub(crate) fn is_static(pod: &Pod) -> bool {
    pod.metadata.resource_version.is_none()
        && pod.metadata.annotation(SOURCE_ANNOTATION) == Some(SOURCE_FILE)
}
