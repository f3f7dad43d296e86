//! In-place resize: `pods/resize` changes only the CPU and memory of the pod and its containers, and the size of its
//! memory-backed volumes. The node agent decides whether a resize fits and reports that in the status.
//!
//! Invariant: a resize never changes the QoS class and never removes a request or limit.

use corten_json::Value;

use super::validate_spec;
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, items_at, keep, object_at, same, set};
use crate::level::ApiLevel;
use crate::quantity::Quantity;
use crate::rules::json::{is_sidecar, qos_class, restarting_init_policies, spec_resources};
use crate::rules::keys::MIRROR_POD;
use crate::rules::resources::has_pod_level;
use crate::schema::same_field;
use crate::strategy::disabled::allow_values_in_use;

/// The name of the pod subresource for in-place resizes.
pub(super) const RESIZE: &str = "resize";

/// The field path that upstream's errors about a whole pod show (`pkg/apis/core/validation/validation.go`).
const POD: Path<'static> = Path::new("[]");

/// The resources that can change while a container runs.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Discards a resize's changes to the pod's volumes at an API level at which volumes cannot be resized.
pub(super) fn prepare_volumes(new: &mut Value, old: &Value, level: ApiLevel) {
    if !Feature::InPlacePodVerticalScalingMemoryBackedVolumes.is_on(level)
        && let Some(spec) = new.get_mut("spec")
    {
        keep(spec, old.at("spec"), "volumes");
    }
}

/// Prepares a write to a pod's `resize` subresource: only the resources and volumes are taken from `new`, and
/// everything else is taken from `old`. If a container list in `new` does not match the old list, it is left as the
/// client sent it, so that validation rejects it.
pub(super) fn prepare(new: &mut Value, old: &Value) {
    let mut kept = old.clone();
    let lists = ["containers", "initContainers"];
    let wanted = new.at("spec");
    let present = old.at("spec");
    let as_many = |key: &&str| wanted.list(key).len() == present.list(key).len();
    if lists.iter().all(as_many) {
        if let Some(spec) = kept.get_mut("spec") {
            for key in lists {
                merge_resources(spec, wanted, key);
            }
            keep(spec, wanted, "resources");
            keep(spec, wanted, "volumes");
        }
    } else if let Some(spec) = new.get("spec") {
        set(&mut kept, "spec", spec.clone());
    }
    if let Some(meta) = kept.get_mut("metadata") {
        keep(meta, new.at("metadata"), "resourceVersion");
    }
    *new = kept;
}

fn merge_resources(spec: &mut Value, wanted: &Value, key: &str) {
    let names_differ = |(a, b): (&Value, &Value)| a.text("name") != b.text("name");
    if wanted
        .list(key)
        .iter()
        .zip(spec.list(key))
        .any(names_differ)
    {
        set(spec, key, wanted.at(key).clone());
        return;
    }
    for (container, wanted) in items_at(spec, key).zip(wanted.list(key)) {
        keep(container, wanted, "resources");
        // `resizePolicy` is immutable, but it is copied so that validation rejects a change instead of ignoring it.
        keep(container, wanted, "resizePolicy");
    }
}

/// Validates a write to a pod's `resize` subresource.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    let spec = new.at("spec");
    let before = old.at("spec");
    let path = Path::new("spec");
    validate_spec(spec, &path, errors);
    allow_values_in_use(errors, old);
    if let Some(why) = never_resized(old) {
        *errors = Errors::at(errors.level());
        errors.forbidden(&POD, why);
        return;
    }
    let class = match old.at("status").text("qosClass") {
        "" => qos_class(before).name(),
        class => class,
    };
    if class != qos_class(spec).name() {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.invalid(&path, class, detail);
    }
    if Feature::InPlacePodLevelResourcesVerticalScaling.is_on(errors.level()) {
        nothing_removed(
            "pod-level resource",
            spec,
            before,
            &path.child("resources"),
            errors,
        );
        if !same(
            masked(spec, before).at("resources"),
            masked(before, before).at("resources"),
        ) {
            errors.forbidden(
                &path,
                "only cpu and memory resources are mutable at pod-level",
            );
        }
    } else if has_pod_level(&spec_resources(spec)) || has_pod_level(&spec_resources(before)) {
        errors.forbidden(
            &POD,
            "resize of pods with pod-level resources is forbidden when \
             InPlacePodLevelResourcesVerticalScalingEnabled feature gate is disabled",
        );
        return;
    }
    if same_containers(spec, before, &path, errors) {
        container_resources(spec, before, &path, errors);
        volume_sizes(spec, before, &path.child("volumes"), errors);
    }
    // Changes to the fields that a resize may not touch are reported only if the resize itself is valid.
    if errors.is_empty() {
        rest_of_containers(spec, before, &path, errors);
        rest_of_volumes(spec, before, &path.child("volumes"), errors);
    }
}

/// The reason why this pod can never be resized, which is that it is a static pod or a Windows pod. `None` for any
/// other pod.
fn never_resized(pod: &Value) -> Option<&'static str> {
    if pod.at("metadata").at("annotations").has(MIRROR_POD) {
        Some("static pods cannot be resized")
    } else if pod.at("spec").at("os").text("name") == "windows" {
        Some("windows pods cannot be resized")
    } else {
        None
    }
}

fn same_containers(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) -> bool {
    let found = errors.len();
    for key in ["containers", "initContainers"] {
        let at = path.child(key);
        let new = new.list(key);
        let old = old.list(key);
        if new.len() != old.len() {
            errors.forbidden(&at, format!("{key} may not be added or removed on resize"));
            continue;
        }
        for (i, (new, old)) in new.iter().zip(old).enumerate() {
            if new.text("name") != old.text("name") {
                let detail = format!("{key} may not be renamed or reordered on resize");
                errors.forbidden(&at.index(i).child("name"), detail);
            }
        }
    }
    errors.len() == found
}

/// The items of the list `key` in the pod specs `new` and `old`, paired by position, each pair with its index.
fn pairs<'a>(
    new: &'a Value,
    old: &'a Value,
    key: &str,
) -> impl Iterator<Item = (usize, (&'a Value, &'a Value))> {
    new.list(key).iter().zip(old.list(key)).enumerate()
}

fn is_resizable(init_container: &Value, level: ApiLevel) -> bool {
    is_sidecar(init_container) || Feature::InPlacePodVerticalScalingInitContainers.is_on(level)
}

/// Checks the changes to the resources of the containers that can be resized.
fn container_resources(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("containers");
    for (i, (new, old)) in pairs(new, old, "containers") {
        let at = list.index(i);
        nothing_removed("resource", new, old, &at.child("resources"), errors);
    }
    let list = path.child("initContainers");
    for (i, (new, old)) in pairs(new, old, "initContainers") {
        if !is_resizable(old, errors.level()) || same(new.at("resources"), old.at("resources")) {
            continue;
        }
        let at = list.index(i);
        nothing_removed("resource", new, old, &at.child("resources"), errors);
        for _ in restarting_init_policies(new) {
            let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            errors.forbidden(&at, detail);
        }
    }
}

/// Refuses each container in which more changes than the CPU and memory that it may change.
fn rest_of_containers(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let changes_more = |new: &Value, old: &Value| !same(&masked(new, old), &masked(old, old));
    for (_, (new, old)) in pairs(new, old, "containers") {
        if changes_more(new, old) {
            errors.forbidden(path, "only cpu and memory resources are mutable");
        }
    }
    let list = path.child("initContainers");
    for (i, (new, old)) in pairs(new, old, "initContainers") {
        if !is_resizable(old, errors.level()) && !same(new, old) {
            let detail = "resources for non-sidecar init containers are immutable";
            errors.forbidden(path, detail);
        } else if changes_more(new, old) {
            let detail = "only cpu and memory resources for init or sidecar containers are mutable";
            errors.forbidden(&list.index(i), detail);
        }
    }
}

/// Refuses a new `sizeLimit` for an `emptyDir` volume that is not in memory.
fn volume_sizes(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if new.list("volumes").len() != old.list("volumes").len() {
        return;
    }
    let size = |source: &Value| Quantity::from_json(source.at("sizeLimit")).ok();
    for (i, (new, old)) in pairs(new, old, "volumes") {
        if let (Some(source), Some(before)) = (new.opt("emptyDir"), old.opt("emptyDir"))
            && new.text("name") == old.text("name")
            && size(source) != size(before)
            && source.text("medium") != "Memory"
        {
            let detail = "sizeLimit is only mutable for memory-backed emptyDir volumes";
            errors.forbidden(&path.index(i).child("emptyDir.sizeLimit"), detail);
        }
    }
}

/// Refuses every change to a pod's volumes other than to the `sizeLimit` of an `emptyDir` volume.
fn rest_of_volumes(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if new.list("volumes").len() != old.list("volumes").len() {
        errors.forbidden(path, "volumes may not be added or removed on resize");
        return;
    }
    for (i, (new, old)) in pairs(new, old, "volumes") {
        let at = path.index(i);
        let mut rest = new.clone();
        if let Some(source) = rest.get_mut("emptyDir") {
            keep(source, old.at("emptyDir"), "sizeLimit");
        }
        let [rest, before] = [rest, old.clone()].map(|volume| Value::Array(vec![volume]));
        if new.text("name") != old.text("name") {
            let detail = "volumes may not be renamed or reordered on resize";
            errors.forbidden(&at.child("name"), detail);
        } else if !same_field(("core.v1.PodSpec", "volumes"), &rest, &before) {
            let detail = "only sizeLimit of memory-backed emptyDir volumes is mutable on resize";
            errors.forbidden(&at, detail);
        }
    }
}

fn nothing_removed(what: &str, new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    for key in ["requests", "limits"] {
        let new = new.at("resources").at(key);
        let old = old.at("resources");
        if old.entries(key).any(|(name, _)| !new.has(name)) {
            let detail = format!("{what} {key} cannot be removed");
            errors.forbidden(&path.child(key), detail);
        }
    }
}

/// A copy of the container or pod spec `new` whose CPU and memory requests and limits are reset to those of `old`.
fn masked(new: &Value, old: &Value) -> Value {
    let mut masked = new.clone();
    for key in ["requests", "limits"] {
        let before = old.at("resources").at(key);
        let resources = object_at(&mut masked, "resources");
        if let Some(quantities) = resources.and_then(|resources| object_at(resources, key)) {
            for name in RESIZABLE {
                keep(quantities, before, name);
            }
        }
    }
    masked
}

#[cfg(test)]
mod tests;
