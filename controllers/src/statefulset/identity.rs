//! The identity of a StatefulSet pod: its ordinal, name, hostname and labels. Pure.

use std::ops::Range;

use corten_api::rules::MetaExt;
use corten_client::object::controller_reference;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::rollout::PodRevision;
use super::{name_of, replicas, storage};
use crate::pods;

/// The label that holds a StatefulSet pod's name, so that a Service can select that single pod.
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// The label that holds a StatefulSet pod's ordinal.
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";
/// The label that holds the name of the ControllerRevision from which a StatefulSet pod was created.
const REVISION_LABEL: &str = "controller-revision-hash";

/// Splits a pod's name into the StatefulSet's name and the ordinal. `None` if the name does not end in `-` and a number
/// as the controller writes it. Otherwise `web-01` and `web-1` would have the same ordinal.
fn split(pod: &Pod) -> Option<(&str, i32)> {
    let name = pod.metadata.name.as_deref()?;
    let (parent, number) = name.rsplit_once('-')?;
    let is_canonical = number == "0" || !number.starts_with(['0', '+']);
    is_canonical.then_some((parent, number.parse().ok()?))
}

/// The ordinal in a pod's name; none in a name that has no number, or one too large.
pub(super) fn ordinal(pod: &Pod) -> Option<i32> {
    split(pod).map(|(_, ordinal)| ordinal)
}

/// Whether the pod's name is the StatefulSet's name followed by `-` and a number.
pub(super) fn is_member(set: &StatefulSet, pod: &Pod) -> bool {
    split(pod).is_some_and(|(parent, _)| parent == name_of(set))
}

/// The StatefulSet's first ordinal: `spec.ordinals.start`, or 0 by default.
pub(super) fn start(set: &StatefulSet) -> i32 {
    let ordinals = set.spec.ordinals.as_ref();
    ordinals.and_then(|ordinals| ordinals.start).unwrap_or(0)
}

/// The ordinals that shall have a pod.
pub(super) fn ordinals(set: &StatefulSet) -> Range<i32> {
    let start = start(set);
    start..start.saturating_add(replicas(set).max(0))
}

/// The name of an ordinal's pod.
pub(super) fn pod_name(set: &StatefulSet, ordinal: i32) -> String {
    format!("{}-{ordinal}", name_of(set))
}

/// The name of the ControllerRevision from which the pod was created, or an empty string if the pod lacks the revision
/// label.
pub(super) fn revision(pod: &Pod) -> &str {
    let labels = pod.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(REVISION_LABEL))
        .map_or("", String::as_str)
}

/// Builds the pod of an ordinal from this revision.
pub(super) fn new_pod(set: &StatefulSet, release: &PodRevision, ordinal: i32) -> Pod {
    let name = pod_name(set, ordinal);
    let namespace = set.metadata.namespace();
    let owner = controller_reference(set);
    let mut pod = pods::from_template(&release.template, namespace, owner);
    pod.metadata.name = Some(name.clone());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(NAME_LABEL.to_owned(), name.clone());
    labels.insert(INDEX_LABEL.to_owned(), ordinal.to_string());
    labels.insert(REVISION_LABEL.to_owned(), release.name.clone());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name);
    let service = set.spec.service_name.clone();
    spec.subdomain = service.filter(|service| !service.is_empty());
    storage::mount(set, spec, ordinal);
    pod
}

/// Whether a StatefulSet pod has its own name in the `statefulset.kubernetes.io/pod-name` label. The name itself needs
/// no check, because a pod with a wrong name would not belong to the StatefulSet.
pub(super) fn is_labelled(pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(NAME_LABEL)) == pod.metadata.name.as_ref()
}

/// The merge patch that gives a pod the labels of its identity.
pub(super) fn label_patch(pod: &Pod, ordinal: i32) -> Value {
    let labels = json!({NAME_LABEL: pod.metadata.name, INDEX_LABEL: ordinal.to_string()});
    json!({"metadata": {"uid": pod.metadata.uid, "labels": labels}})
}
