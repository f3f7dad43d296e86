//! The steps of a request that only an embedded API server takes: the rules of upstream that Corten otherwise relaxes,
//! and the switches for privileged containers and gang scheduling.
//!
//! Invariant: with the default [`Embedding`], these steps change and refuse nothing.

use corten_api::field::{FieldError, Path};
use corten_api::json::Get;
use corten_api::selector::FieldSelector;
use corten_api::status::Status;
use corten_api::{meta, names};
use corten_json::Value;

use super::Target;
use super::write::Part;
use crate::embedding::Embedding;

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Removes the field `schedulingGroup` from a pod or pod template, if gang scheduling is off and `old` lacks the field.
pub(super) fn drop_disabled(
    embedding: &Embedding,
    target: &Target,
    new: &mut Value,
    old: Option<&Value>,
) {
    const FIELD: &str = "schedulingGroup";
    if embedding.gang_scheduling {
        return;
    }
    let Some(path) = pod_spec_path(target) else {
        return;
    };
    if !at(new, path).has(FIELD) || old.is_some_and(|old| at(old, path).has(FIELD)) {
        return;
    }
    let spec = path.split('.').fold(new, |parent, key| &mut parent[key]);
    if let Some(spec) = spec.as_object_mut() {
        spec.remove(FIELD);
    }
}

/// Raises `metadata.generation` in the two cases in which only upstream does so: if the annotations of a Deployment
/// change, or the labels of an EndpointSlice.
pub(super) fn raise_generation(
    embedding: &Embedding,
    target: &Target,
    new: &mut Value,
    old: &Value,
) {
    let field = match (target.descriptor.group(), target.descriptor.resource()) {
        _ if embedding.has_additions() => return,
        ("apps", "deployments") => "annotations",
        ("discovery.k8s.io", "endpointslices") => "labels",
        _ => return,
    };
    let now = new.at("metadata");
    let before = old.at("metadata");
    let are_empty = now.is_empty_at(field) && before.is_empty_at(field);
    if !are_empty && now.at(field) != before.at(field) {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

/// The errors of `object` beyond those that its kind's validation finds.
pub(super) fn validate(
    embedding: &Embedding,
    target: &Target,
    part: Part<'_>,
    object: &Value,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let is_strict = !embedding.has_additions();
    if is_strict && (target.descriptor.group(), target.descriptor.resource()) == ("", "nodes") {
        check_declared_features(object.at("status").list("declaredFeatures"), &mut errors);
    }
    if part == Part::Status || (embedding.allow_privileged && !is_strict) {
        return errors;
    }
    if let Some(path) = pod_spec_path(target) {
        let spec = at(object, path);
        let path = Path::new(path);
        if !embedding.allow_privileged {
            forbid_privileged(spec, &path, &mut errors);
        }
        if is_strict {
            forbid_devices_in_user_namespace(spec, &path, &mut errors);
            forbid_empty_name(spec, &path, "runtimeClassName", &mut errors);
        }
    }
    let descriptor = &target.descriptor;
    if is_strict
        && (descriptor.group(), descriptor.resource()) == ("discovery.k8s.io", "endpointslices")
    {
        let path = Path::new("endpoints");
        for (index, endpoint) in object.list("endpoints").iter().enumerate() {
            for field in ["nodeName", "hostname"] {
                forbid_empty_name(endpoint, &path.index(index), field, &mut errors);
            }
        }
    }
    errors
}

/// Fails with 400 if ReplicaSets are selected by `status.replicas`, which upstream allows only for ReplicationControllers.
pub(super) fn check_selector(
    embedding: &Embedding,
    target: &Target,
    selector: &FieldSelector,
) -> Result<(), Status> {
    const FIELD: &str = "status.replicas";
    let resource = (target.descriptor.group(), target.descriptor.resource());
    if !embedding.has_additions()
        && resource == ("apps", "replicasets")
        && selector.fields().any(|field| field == FIELD)
    {
        return Err(Status::bad_request(format!(
            "field label not supported: {FIELD}"
        )));
    }
    Ok(())
}

/// Fails with 400 if a patch has removed or emptied `apiVersion`. Corten otherwise takes the version from the URL.
pub(super) fn check_patched(embedding: &Embedding, patched: &Value) -> Result<(), Status> {
    if !embedding.has_additions() && patched.is_object() && patched.text("apiVersion").is_empty() {
        return Err(Status::bad_request(
            "a patch may not remove the object's apiVersion",
        ));
    }
    Ok(())
}

/// The field path of the pod spec in the built-in kinds that have one.
fn pod_spec_path(target: &Target) -> Option<&'static str> {
    match (target.descriptor.group(), target.descriptor.resource()) {
        ("", "pods") => Some("spec"),
        ("", "podtemplates") => Some("template.spec"),
        ("", "replicationcontrollers")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets")
        | ("batch", "jobs") => Some("spec.template.spec"),
        ("batch", "cronjobs") => Some("spec.jobTemplate.spec.template.spec"),
        _ => None,
    }
}

fn at<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(object, |parent, key| parent.at(key))
}

fn each_container(spec: &Value, path: &Path<'_>, mut visit: impl FnMut(&Value, &Path<'_>)) {
    for list in CONTAINER_LISTS {
        let path = path.child(list);
        for (index, container) in spec.list(list).iter().enumerate() {
            visit(container, &path.index(index));
        }
    }
}

fn forbid_privileged(spec: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    let is_host_process =
        |owner: &Value| at(owner, "securityContext.windowsOptions").flag("hostProcess");
    let mut has_host_process = is_host_process(spec);
    each_container(spec, path, |container, path| {
        has_host_process |= is_host_process(container);
        if container.at("securityContext").flag("privileged") {
            let path = path.child("securityContext.privileged");
            errors.push(FieldError::forbidden(&path, "disallowed by cluster policy"));
        }
    });
    if has_host_process {
        let why = "hostProcess containers are disallowed by cluster policy";
        errors.push(FieldError::forbidden(path, why));
    }
}

fn forbid_devices_in_user_namespace(spec: &Value, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if spec.at("hostUsers").as_bool() != Some(false) {
        return;
    }
    each_container(spec, path, |container, path| {
        if !container.is_empty_at("volumeDevices") {
            let path = path.child("volumeDevices");
            errors.push(FieldError::forbidden(&path, "when `hostUsers` is false"));
        }
    });
}

/// Refuses an optional name that is set to the empty string. Corten otherwise takes it for an absent name.
fn forbid_empty_name(parent: &Value, path: &Path<'_>, field: &str, errors: &mut Vec<FieldError>) {
    if parent.at(field).as_str() != Some("") {
        return;
    }
    let reasons = match field {
        "hostname" => names::dns1123_label(""),
        _ => names::dns1123_subdomain(""),
    };
    for reason in reasons {
        errors.push(FieldError::invalid(&path.child(field), "", reason));
    }
}

/// Refuses the declared features of a Node unless they are sorted, unique, and named like `Feature` or `Feature/part`.
fn check_declared_features(features: &[Value], errors: &mut Vec<FieldError>) {
    const NAME_BYTES_MAX: usize = 253;
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let path = Path::new("status.declaredFeatures");
    let mut previous = None;
    for (index, name) in features.iter().filter_map(Value::as_str).enumerate() {
        let path = path.index(index);
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.split('/').all(is_word);
        if !is_valid {
            errors.push(FieldError::invalid(&path, name, "invalid feature name"));
        }
        if previous == Some(name) {
            errors.push(FieldError::duplicate(&path, name));
        } else if previous > Some(name) {
            errors.push(FieldError::invalid(
                &path,
                name,
                "list must be sorted alphabetically",
            ));
        }
        previous = Some(name);
    }
}
