//! Validation of PersistentVolumeClaims and claim templates on create and update.

use corten_json::Value;

use crate::field::{Errors, Path};
use crate::json::{Get, differences, keep, object_at, remove, set};
use crate::kinds::core::persistent_volume::{validate_access_modes, validate_volume_mode};
use crate::kinds::selectors::validate_label_selector;
use crate::quantity::Quantity;
use crate::rules::keys::STORAGE_CLASS_BETA;
use crate::rules::storage;
use crate::schema::same_field;
use crate::strategy::immutable;
use crate::strategy::object_meta::validate_bare_template;
use crate::validation::names;
use crate::validation::resources::is_native;

const CLASS: &str = "storageClassName";
const ATTRIBUTES_CLASS: &str = "volumeAttributesClassName";
/// Volume expansion states, in the order in which errors list them.
const RESIZE_STATUSES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

/// Validates the metadata and spec of a PersistentVolumeClaim template.
pub(crate) fn validate_template(template: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_bare_template(template.at("metadata"), &path.child("metadata"), errors);
    validate_spec(
        template.at("spec"),
        &Value::Null,
        &path.child("spec"),
        errors,
    );
}

/// Validates the spec of a PersistentVolumeClaim. `old` is the spec before an update, or null for a create.
pub(crate) fn validate_spec(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let modes = path.child("accessModes");
    if spec.is_empty_at("accessModes") {
        errors.required(&modes, "at least 1 access mode is required");
    }
    validate_label_selector(spec.at("selector"), &path.child("selector"), errors);
    validate_access_modes(spec.list("accessModes"), &modes, errors);
    let resources = path.child("resources");
    let at = resources.key("storage");
    match spec.at("resources").at("requests").opt("storage") {
        None => errors.required(&at, ""),
        Some(quantity) => {
            let quantity = Quantity::from_json(quantity).unwrap_or(Quantity::ZERO);
            if quantity <= Quantity::ZERO {
                errors.invalid(&at, quantity.to_string(), "must be greater than zero");
            }
        }
    }
    class_name(spec.text(CLASS), &path.child(CLASS), errors);
    if let Some(mode) = spec.opt_text("volumeMode") {
        validate_volume_mode(mode, &path.child("volumeMode"), errors);
    }
    data_sources(spec, old, path, errors);
    let class = spec.text(ATTRIBUTES_CLASS);
    class_name(class, &path.child(ATTRIBUTES_CLASS), errors);
}

fn class_name(name: &str, path: &Path<'_>, errors: &mut Errors) {
    if !name.is_empty() {
        errors.invalid_each(path, name, names::subdomain(name, false));
    }
}

fn data_sources(spec: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let keys = ["dataSource", "dataSourceRef"];
    // If the stored claim's data source already had an API group, the group's name is not validated again.
    let grouped = keys.iter().any(|key| old.at(key).has("apiGroup"));
    for key in keys {
        let Some(source) = spec.opt(key) else {
            continue;
        };
        let at = path.child(key);
        for field in ["name", "kind"] {
            if source.is_empty_at(field) {
                errors.required(&at.child(field), "");
            }
        }
        let group = source.text("apiGroup");
        let kind = source.text("kind");
        if group.is_empty() && kind != "PersistentVolumeClaim" {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid(&at, kind, detail);
        }
        if !group.is_empty() && !grouped {
            let details = names::subdomain(group, false);
            errors.invalid_each(&at.child("apiGroup"), group, details);
        }
        let namespace = source.text("namespace");
        if !namespace.is_empty() {
            let details = names::label(namespace, false);
            errors.invalid_each(&at.child("namespace"), namespace, details);
        }
    }
    let (Some(source), Some(reference)) = (spec.opt(keys[0]), spec.opt(keys[1])) else {
        return;
    };
    let shown = path.child(keys[0]).text();
    if !reference.is_empty_at("namespace") {
        let detail = "may not be specified when dataSourceRef.namespace is specified";
        errors.invalid(path, shown, detail);
    } else if ["apiGroup", "kind", "name"]
        .iter()
        .any(|field| source.at(field) != reference.at(field))
    {
        errors.invalid(path, shown, "must match dataSourceRef");
    }
}

/// Rejects changes to the immutable fields of a PersistentVolumeClaim.
pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let spec = new.at("spec");
    let before = old.at("spec");
    let mut masked = spec.clone();
    if before.is_empty_at("volumeName") {
        keep(&mut masked, before, "volumeName");
    }
    mask_class(&mut masked, new, old, errors);
    if new.at("status").text("phase") == "Bound" {
        let requests = object_at(&mut masked, "resources").and_then(|r| r.get_mut("requests"));
        if let Some(requests) = requests {
            let size = before.at("resources").at("requests").at("storage").clone();
            set(requests, "storage", size);
        }
        keep(&mut masked, before, ATTRIBUTES_CLASS);
    }
    if !same_field(("core.v1.PersistentVolumeClaim", "spec"), &masked, before) {
        let changed = differences("spec", &masked, before);
        let detail = format!(
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
             claims\n{changed}"
        );
        errors.forbidden(&Path::new("spec"), detail);
    }
    shrinking(spec, old, errors);
    let mode = Path::new("volumeMode");
    immutable(
        spec.at("volumeMode"),
        before.at("volumeMode"),
        &mode,
        errors,
    );
    attributes_class(spec, old, errors);
}

/// Hides an allowed change of a claim's `storageClassName` from the immutability check, by removing the field from
/// `masked`. The field may be set if it was unset, but only to the value of the beta storage class annotation if that
/// existed. Other changes of the annotation are rejected.
fn mask_class(masked: &mut Value, new: &Value, old: &Value, errors: &mut Errors) {
    let annotation = |object: &'_ Value| {
        let annotations = object.at("metadata").at("annotations");
        annotations.opt_text(STORAGE_CLASS_BETA).map(str::to_owned)
    };
    let after = annotation(new);
    let before = annotation(old);
    let class = new.at("spec").opt_text(CLASS);
    let unset = !old.at("spec").has(CLASS);
    let same_class = before.is_some() && class == before.as_deref();
    if unset && same_class && (after.is_none() || after == before) {
        remove(masked, CLASS);
        return;
    }
    // An empty storage class annotation overrides `storageClassName`, and so would take the claim out of its storage
    // class's quota.
    let hides_class = after.as_deref() == Some("") && !storage::class(old).is_empty();
    let after = after.unwrap_or_default();
    let before_text = before.as_deref().unwrap_or_default();
    if after != before_text || hides_class {
        let path = Path::new("metadata.annotations");
        errors.invalid(&path.child(STORAGE_CLASS_BETA), after, "field is immutable");
    }
    if unset && class.is_some() && (before.is_none() || same_class) {
        remove(masked, CLASS);
    }
}

/// Validates a decrease of a PersistentVolumeClaim's storage request. The request may decrease, but must remain above
/// the claim's current `status.capacity`.
fn shrinking(spec: &Value, old: &Value, errors: &mut Errors) {
    let quantity =
        |holder: &Value| Quantity::from_json(holder.at("storage")).unwrap_or(Quantity::ZERO);
    let size = quantity(spec.at("resources").at("requests"));
    let before = quantity(old.at("spec").at("resources").at("requests"));
    let capacity = quantity(old.at("status").at("capacity"));
    if size < before && size <= capacity {
        let path = Path::new("spec.resources.requests.storage");
        errors.forbidden(&path, "field can not be less than status.capacity");
    }
}

fn attributes_class(spec: &Value, old: &Value, errors: &mut Errors) {
    let class = spec.opt_text(ATTRIBUTES_CLASS);
    let applied = old.at("status").has("currentVolumeAttributesClassName");
    if !applied || class == old.at("spec").opt_text(ATTRIBUTES_CLASS) {
        return;
    }
    let path = Path::new("spec.volumeAttributesClassName");
    match class {
        None => errors.forbidden(
            &path,
            "update to nil is forbidden when status.currentVolumeAttributesClassName is not nil",
        ),
        Some("") => errors.forbidden(
            &path,
            "update to empty string is forbidden when status.currentVolumeAttributesClassName is not nil",
        ),
        Some(_) => {}
    }
}

/// Validates the status of a PersistentVolumeClaim.
pub(super) fn validate_status(status: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let at = path.child("capacity");
    for (name, quantity) in status.entries("capacity") {
        not_below_zero(quantity, &at.key(name), errors);
    }
    let at = path.child("allocatedResourceStatuses");
    for (name, state) in status.entries("allocatedResourceStatuses") {
        resource_key(name, &at, errors);
        if !RESIZE_STATUSES.contains(&state.as_str().unwrap_or("")) {
            errors.not_supported(&at, name, RESIZE_STATUSES);
        }
    }
    let at = path.child("allocatedResources");
    for (name, quantity) in status.entries("allocatedResources") {
        if resource_key(name, &at, errors) {
            not_below_zero(quantity, &at.key(name), errors);
        }
    }
}

fn not_below_zero(quantity: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Ok(quantity) = Quantity::from_json(quantity)
        && quantity.is_negative()
    {
        let detail = "must be a valid resource quantity";
        errors.invalid(path, quantity.to_string(), detail);
    }
}

/// Validates a resource name in a PersistentVolumeClaim's status, and returns whether it is valid. `storage` is the
/// only Kubernetes-native resource that a claim may have.
fn resource_key(name: &str, path: &Path<'_>, errors: &mut Errors) -> bool {
    let details = names::qualified_name(name);
    if !details.is_empty() {
        errors.invalid_each(path, name, details);
        return false;
    }
    if is_native(name) && name != "storage" {
        errors.not_supported(path, name, &["storage"]);
        return false;
    }
    true
}
