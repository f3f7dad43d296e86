//! Applies a Binding to a pod, which is how the scheduler assigns the pod to a node.

use corten_json::{Value, json};
use jiff::Timestamp;

use super::annotations;
use crate::features::Feature;
use crate::field::{Errors, Path, aggregate};
use crate::json::{Get, object_at, remove, set};
use crate::level::ApiLevel;
use crate::meta::GroupKind;
use crate::rules::conditions;
use crate::status::Status;
use crate::strategy::object_meta::{validate_annotations, validate_labels};

const ANNOTATIONS: Path<'static> = Path::new("metadata.annotations");

/// Why a pod cannot be bound to a node. Each of these errors is reported as a conflict.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BindError {
    /// The Binding's UID is not the pod's, so the Binding is for an earlier pod of the same name.
    #[error("Precondition failed: UID in precondition: {wanted}, UID in object meta: {found}")]
    OtherPod {
        /// The uid in the binding.
        wanted: String,
        /// The pod's uid.
        found: String,
    },
    /// The pod is being deleted.
    #[error("pod {0} is being deleted, cannot be assigned to a host")]
    Deleting(String),
    /// The pod is already assigned to a node.
    #[error("pod {pod} is already assigned to node \"{node}\"")]
    Assigned {
        /// The name of the pod that could not be bound.
        pod: String,
        /// The name of the node to which the pod is already assigned.
        node: String,
    },
    /// The pod still has scheduling gates.
    #[error("pod {0} has non-empty .spec.schedulingGates")]
    Gated(String),
}

/// Checks the annotations and labels of a Binding, which [`bind`] copies to the pod.
///
/// # Errors
/// Fails with 400 if a key or a label's value is malformed, or the annotations are too large.
pub fn validate_metadata(binding: &Value, level: ApiLevel) -> Result<(), Status> {
    if !Feature::BindingMetadataValidation.is_on(level) {
        return Ok(());
    }
    let meta = binding.at("metadata");
    let mut errors = Errors::at(level);
    validate_annotations(meta.at("annotations"), &ANNOTATIONS, &mut errors);
    let labels = Path::new("metadata.labels");
    validate_labels(meta.at("labels"), &labels, &mut errors);
    let result = errors.into_result().map(drop);
    result.map_err(|errors| Status::bad_request(aggregate(&errors)))
}

/// Checks the annotations of the pod `bound`, which [`bind`] has made from the stored pod `old` and `binding`.
///
/// # Errors
/// Fails with 422 if the Binding changes an annotation as no update may, or makes the annotations too large.
pub fn validate_bound(
    bound: &Value,
    old: &Value,
    binding: &Value,
    level: ApiLevel,
) -> Result<(), Status> {
    if !Feature::BindingMetadataValidation.is_on(level)
        || binding.at("metadata").is_empty_at("annotations")
    {
        return Ok(());
    }
    let mut errors = Errors::at(level);
    annotations::validate_change(bound, old, &mut errors);
    let merged = bound.at("metadata").at("annotations");
    validate_annotations(merged, &ANNOTATIONS, &mut errors);
    let kind = GroupKind {
        group: "".into(),
        kind: "Binding".into(),
    };
    let result = errors.into_result().map(drop);
    result.map_err(|errors| Status::invalid(&kind, "", &errors))
}

/// Binds a pod to a node: sets `nodeName`, copies the Binding's annotations and labels to the pod, and sets the
/// `PodScheduled` condition.
pub fn bind(pod: &mut Value, binding: &Value, now: Timestamp) -> Result<(), BindError> {
    let name = pod.at("metadata").text("name").to_owned();
    let wanted = binding.at("metadata").text("uid");
    let found = pod.at("metadata").text("uid");
    if !wanted.is_empty() && wanted != found {
        return Err(BindError::OtherPod {
            wanted: wanted.to_owned(),
            found: found.to_owned(),
        });
    }
    if pod.at("metadata").has("deletionTimestamp") {
        return Err(BindError::Deleting(name));
    }
    let node = pod.at("spec").text("nodeName");
    if !node.is_empty() {
        return Err(BindError::Assigned {
            pod: name,
            node: node.to_owned(),
        });
    }
    if !pod.at("spec").is_empty_at("schedulingGates") {
        return Err(BindError::Gated(name));
    }
    if let Some(spec) = object_at(pod, "spec") {
        set(spec, "nodeName", binding.at("target").text("name"));
    }
    if let Some(meta) = object_at(pod, "metadata") {
        for key in ["annotations", "labels"] {
            if binding.at("metadata").is_empty_at(key) {
                continue;
            }
            if let Some(map) = object_at(meta, key) {
                for (name, value) in binding.at("metadata").entries(key) {
                    set(map, name, value.clone());
                }
            }
        }
    }
    set_scheduled(pod, now);
    Ok(())
}

fn set_scheduled(pod: &mut Value, now: Timestamp) {
    // Binding does not increment the pod's generation, so the `PodScheduled` condition records the current generation.
    let generation = pod.at("metadata").int("generation").unwrap_or(0);
    let Some(status) = object_at(pod, "status") else {
        return;
    };
    // A pod that is bound to a node no longer needs a nominated node.
    remove(status, "nominatedNodeName");
    let condition = json!({
        "type": "PodScheduled",
        "status": "True",
        "lastProbeTime": null,
        "observedGeneration": generation,
    });
    conditions::set_in_status(status, condition, now);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binds_once() {
        let now = Timestamp::UNIX_EPOCH;
        let mut pod = json!({
            "metadata": {"name": "p", "uid": "u", "generation": 1}, "spec": {}, "status": {"nominatedNodeName": "n0"},
        });
        let binding = json!({"metadata": {"annotations": {"a": "b"}}, "target": {"kind": "Node", "name": "n1"}});
        assert_eq!(bind(&mut pod, &binding, now), Ok(()));
        assert_eq!(pod["spec"]["nodeName"], "n1");
        assert_eq!(pod["metadata"]["annotations"]["a"], "b");
        assert_eq!(pod["status"]["conditions"][0]["status"], "True");
        assert_eq!(pod["status"]["nominatedNodeName"], Value::Null);
        assert_eq!(pod["metadata"]["generation"], 1);
        let again = bind(&mut pod, &binding, now).expect_err("the pod has a node");
        assert_eq!(
            again.to_string(),
            "pod p is already assigned to node \"n1\""
        );
    }

    #[test]
    fn a_binding_brings_only_metadata_that_an_update_could_set() {
        let malformed = json!({"metadata": {"labels": {"a b": "c"}}});
        assert!(validate_metadata(&malformed, ApiLevel::V37).is_ok());
        let refused = validate_metadata(&malformed, ApiLevel::V38).unwrap_err();
        assert!(refused.message.starts_with("metadata.labels: Invalid"));

        let half = "x".repeat(128 << 10);
        let old = json!({"metadata": {"annotations": {"a": half.as_str()}}, "spec": {}});
        for (annotations, expected) in [
            (json!({"b": half.as_str()}), "Too long"),
            (
                json!({"kubernetes.io/config.mirror": "x"}),
                "may not add mirror pod annotation",
            ),
        ] {
            let binding =
                json!({"metadata": {"annotations": annotations}, "target": {"name": "n"}});
            let mut bound = old.clone();
            bind(&mut bound, &binding, Timestamp::UNIX_EPOCH).unwrap();
            assert!(validate_bound(&bound, &old, &binding, ApiLevel::V37).is_ok());
            let refused = validate_bound(&bound, &old, &binding, ApiLevel::V38).unwrap_err();
            assert_eq!(refused.code(), 422);
            assert!(refused.message.contains(expected), "{}", refused.message);
        }
    }

    #[test]
    fn refuses_other_deleted_and_gated_pods() {
        let now = Timestamp::UNIX_EPOCH;
        let binding = json!({"metadata": {"uid": "v"}, "target": {"name": "n1"}});
        let refuse = |pod: Value, binding: &Value| bind(&mut pod.clone(), binding, now).is_err();
        assert!(refuse(json!({"metadata": {"uid": "u"}}), &binding));
        assert!(refuse(
            json!({"metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"}}),
            &json!({})
        ));
        assert!(refuse(
            json!({"spec": {"schedulingGates": [{"name": "g"}]}}),
            &json!({})
        ));
    }
}
