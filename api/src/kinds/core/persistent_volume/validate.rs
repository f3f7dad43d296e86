//! Validation of PersistentVolumes on create and update, and of the inline spec of a VolumeAttachment.

use corten_json::{Map, Value};

use super::MOUNT_OPTIONS_ANNOTATION;
use super::source::{SOURCES, validate_source};
use crate::field::{Errors, FieldError, Path};
use crate::json::{Get, differences, items_at, remove, same, set};
use crate::kinds::core::node_labels;
use crate::kinds::selectors::validate_node_selector;
use crate::quantity::Quantity;
use crate::schema::same_field;
use crate::strategy::immutable;
use crate::validation::names;

/// The valid access modes of a volume, in the order in which error messages list them.
const ACCESS_MODES: &[&str] = &[
    "ReadOnlyMany",
    "ReadWriteMany",
    "ReadWriteOnce",
    "ReadWriteOncePod",
];
const RECLAIM_POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];
const INLINE: &str = "may not be specified in the context of inline volumes";

/// The PersistentVolume sources that accept mount options from the annotation
/// `volume.beta.kubernetes.io/mount-options`.
const MOUNTED: [&str; 13] = [
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "nfs",
    "rbd",
    "quobyte",
    "iscsi",
    "cinder",
    "cephfs",
    "azureFile",
    "vsphereVolume",
    "azureDisk",
    "photonPersistentDisk",
];

/// The object that contains a volume spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Context<'a> {
    /// The volume spec belongs to a PersistentVolume.
    Volume {
        /// The name of the PersistentVolume.
        name: &'a str,
    },
    /// The volume spec is the `inlineVolumeSpec` of a VolumeAttachment.
    Inline,
}

/// Validates the spec of a PersistentVolume, or the inline volume spec of a VolumeAttachment, as `context` says.
pub(crate) fn validate_spec(
    spec: &Value,
    context: Context<'_>,
    path: &Path<'_>,
    errors: &mut Errors,
) {
    let name = match context {
        Context::Volume { name } => name,
        Context::Inline => "",
    };
    let inline = context == Context::Inline;
    if inline {
        for key in ["claimRef", "capacity"] {
            if !spec.is_empty_at(key) {
                errors.forbidden(&path.child(key), INLINE);
            }
        }
        if !spec.has("csi") {
            let detail = "has to be specified in the context of inline volumes";
            errors.required(&path.child("csi"), detail);
        }
    }
    let modes = path.child("accessModes");
    if spec.is_empty_at("accessModes") {
        errors.required(&modes, "");
    }
    validate_access_modes(spec.list("accessModes"), &modes, errors);
    if !inline {
        capacity(spec.at("capacity"), &path.child("capacity"), errors);
    }
    reclaim_policy(spec, inline, path, errors);
    node_affinity(spec, inline, path, errors);
    validate_source(spec, name, inline, path, errors);
    let policy = path.child("persistentVolumeReclaimPolicy");
    let recycled = spec.text("persistentVolumeReclaimPolicy") == "Recycle";
    if recycled && is_root(spec.at("hostPath").text("path")) {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.forbidden(&policy, detail);
    }
    classes(spec, inline, path, errors);
}

/// Validates access modes. `ReadWriteOncePod` cannot be combined with others.
pub(crate) fn validate_access_modes(modes: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let modes: Vec<&str> = modes.iter().map(|m| m.as_str().unwrap_or("")).collect();
    for mode in modes.iter().filter(|mode| !ACCESS_MODES.contains(mode)) {
        errors.not_supported(path, mode, ACCESS_MODES);
    }
    let one_pod = |mode: &&str| *mode == "ReadWriteOncePod";
    let other = |mode: &&str| !one_pod(mode) && ACCESS_MODES.contains(mode);
    if modes.iter().any(one_pod) && modes.iter().any(other) {
        errors.forbidden(path, "may not use ReadWriteOncePod with other access modes");
    }
}

fn capacity(capacity: &Value, path: &Path<'_>, errors: &mut Errors) {
    let count = capacity.as_object().map_or(0, Map::len);
    if count == 0 {
        errors.required(path, "");
    }
    if !capacity.has("storage") || count > 1 {
        errors.push(FieldError::not_supported(
            path,
            capacity.clone(),
            ["storage"],
        ));
    }
    for (name, quantity) in capacity.as_object().into_iter().flatten() {
        let at = path.key(name);
        let quantity = Quantity::from_json(quantity).unwrap_or(Quantity::ZERO);
        if quantity.is_negative() {
            let detail = "must be a valid resource quantity";
            errors.invalid(&at, quantity.to_string(), detail);
        }
        if quantity <= Quantity::ZERO {
            errors.invalid(&at, quantity.to_string(), "must be greater than zero");
        }
    }
}

fn reclaim_policy(spec: &Value, inline: bool, path: &Path<'_>, errors: &mut Errors) {
    let policy = spec.text("persistentVolumeReclaimPolicy");
    let at = path.child("persistentVolumeReclaimPolicy");
    if policy.is_empty() {
        return;
    }
    if inline && policy != "Retain" {
        let detail = "may only be Retain in the context of inline volumes";
        errors.forbidden(&at, detail);
    } else if !RECLAIM_POLICIES.contains(&policy) {
        errors.not_supported(&at, policy, RECLAIM_POLICIES);
    }
}

fn node_affinity(spec: &Value, inline: bool, path: &Path<'_>, errors: &mut Errors) {
    let Some(affinity) = spec.opt("nodeAffinity") else {
        return;
    };
    let at = path.child("nodeAffinity");
    if inline {
        errors.forbidden(&at, INLINE);
        return;
    }
    match affinity.opt("required") {
        Some(required) => validate_node_selector(required, &at.child("required"), errors),
        None => {
            let detail = "must specify required node constraints";
            errors.required(&at.child("required"), detail);
        }
    }
}

/// Whether a `hostPath` path resolves to the root directory of the node.
fn is_root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|part| matches!(part, "" | "." | ".."))
}

fn classes(spec: &Value, inline: bool, path: &Path<'_>, errors: &mut Errors) {
    let class = spec.text("storageClassName");
    let at = path.child("storageClassName");
    if !class.is_empty() {
        if inline {
            errors.forbidden(&at, INLINE);
        } else {
            errors.invalid_each(&at, class, names::subdomain(class, false));
        }
    }
    if let Some(mode) = spec.opt_text("volumeMode") {
        let at = path.child("volumeMode");
        if inline && mode != "Filesystem" {
            let detail =
                "may not specify volumeMode other than Filesystem in the context of inline volumes";
            errors.forbidden(&at, detail);
        } else {
            validate_volume_mode(mode, &at, errors);
        }
    }
    let Some(class) = spec.opt_text("volumeAttributesClassName") else {
        return;
    };
    if inline {
        return;
    }
    let at = path.child("volumeAttributesClassName");
    if class.is_empty() {
        errors.required(&at, "an empty string is disallowed");
    } else {
        errors.invalid_each(&at, class, names::subdomain(class, false));
    }
    if !spec.has("csi") {
        let detail = "has to be specified when using volumeAttributesClassName";
        errors.required(&path.child("csi"), detail);
    }
}

/// Validates `volumeMode`.
pub(crate) fn validate_volume_mode(mode: &str, path: &Path<'_>, errors: &mut Errors) {
    let modes = ["Block", "Filesystem"];
    if !modes.contains(&mode) {
        errors.not_supported(path, mode, &modes);
    }
}

/// Rejects the mount options annotation on a PersistentVolume whose source does not support mount options.
pub(super) fn validate_mount_options(object: &Value, errors: &mut Errors) {
    let spec = object.at("spec");
    let annotations = object.at("metadata").at("annotations");
    if annotations.has(MOUNT_OPTIONS_ANNOTATION) && !MOUNTED.iter().any(|key| spec.has(key)) {
        let path = Path::new("metadata.annotations");
        errors.forbidden(
            &path.child(MOUNT_OPTIONS_ANNOTATION),
            "may not specify mount options for this volume type",
        );
    }
}

/// Rejects changes to the immutable fields of a PersistentVolume's spec.
pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let mut after = source_of(new);
    let before = source_of(old);
    // A CSI source is immutable, except that a missing `controllerExpandSecretRef` may be added later.
    let secret = "controllerExpandSecretRef";
    if let Some(driver) = after.get_mut("csi")
        && before.has("csi")
        && !before.at("csi").has(secret)
    {
        remove(driver, secret);
    }
    if !same_field(("core.v1.PersistentVolume", "spec"), &after, &before) {
        let changed = differences("spec", &after, &before);
        let detail = format!("spec.persistentvolumesource is immutable after creation\n{changed}");
        errors.forbidden(&Path::new("spec.persistentvolumesource"), detail);
    }
    let mode = Path::new("volumeMode");
    immutable(new.at("volumeMode"), old.at("volumeMode"), &mode, errors);
    let affinity = new.at("nodeAffinity");
    let old_affinity = old.at("nodeAffinity");
    if !old_affinity.is_null() && !same(affinity, &renamed(old_affinity, affinity)) {
        let detail = "field is immutable, except for updating from beta label to GA";
        errors.invalid(&Path::new("nodeAffinity"), affinity, detail);
    }
    let class = "volumeAttributesClassName";
    if old.has(class) && !new.has(class) {
        let detail = "update from non-nil value to nil is forbidden";
        errors.forbidden(&Path::new("spec.volumeAttributesClassName"), detail);
    }
}

fn source_of(spec: &Value) -> Value {
    let given = SOURCES.iter().filter(|(key, _)| spec.has(key));
    let given = given.map(|(key, _)| ((*key).to_owned(), spec.at(key).clone()));
    Value::Object(given.collect())
}

/// A copy of a PersistentVolume's `old` node affinity, in which a beta label is replaced by its stable successor
/// wherever `new` has that successor in the same position.
fn renamed(old: &Value, new: &Value) -> Value {
    let mut renamed = old.clone();
    let Some(required) = renamed.get_mut("required") else {
        return renamed;
    };
    let terms = new.at("required").list("nodeSelectorTerms");
    for (term, new_term) in items_at(required, "nodeSelectorTerms").zip(terms) {
        let expressions = new_term.list("matchExpressions");
        for (expression, newer) in items_at(term, "matchExpressions").zip(expressions) {
            let key = newer.text("key");
            if node_labels::successor(expression.text("key")) == Some(key) {
                set(expression, "key", key);
            }
        }
    }
    renamed
}
