//! Checks of `metadata`, the same for every kind.

use std::collections::BTreeSet;

use corten_json::Value;

use super::{KindProperties, MetadataRule, NameRule, declared_immutable, immutable};
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::validation::names::{label_value, qualified_name};

/// The maximum total size of an object's annotations, in bytes.
pub(crate) const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// The length of the `name` or `generateName` of an object whose kind has no shorter limit, such as a Role.
///
/// Beyond this limit, creating the object fails with 422.
///
/// Upstream does not limit these names. A limit is needed because a name is copied into keys, indexes, records and
/// logs.
const NAME_BYTES_MAX: usize = 1024;

/// Finalizers that need no domain.
const STANDARD_FINALIZERS: &[&str] = &["kubernetes", "orphan", "foregroundDeletion"];

const UNQUALIFIED_FINALIZER: &str =
    "name is neither a standard finalizer name nor is it fully qualified";

/// Checks the metadata of a write by the kind's [`MetadataRule`]. `old` is `None` for a create.
pub(crate) fn validate_write(
    new: &Value,
    old: Option<&Value>,
    properties: &KindProperties,
    errors: &mut Errors,
) {
    match (properties.metadata, old) {
        (MetadataRule::Unchecked, _) => {}
        (_, Some(old)) => validate_update(new, old, errors),
        (_, None) => validate(new, properties, errors),
    }
    if properties.metadata == MetadataRule::Extension {
        errors.retain(|error| error.detail != UNQUALIFIED_FINALIZER);
        // For these kinds, upstream reports all errors of the metadata before those of the other fields.
        errors.append_declarative();
    }
}

/// Checks the metadata of a new object.
pub(crate) fn validate(object: &Value, rules: &KindProperties, errors: &mut Errors) {
    let path = Path::new("metadata");
    let meta = object.at("metadata");
    let rule = rules.name.at(errors.level());
    let prefix = meta.text("generateName");
    if !prefix.is_empty() {
        errors.invalid_each(
            &path.child("generateName"),
            prefix,
            rule.check(prefix, true),
        );
    }
    let name = meta.text("name");
    if name.is_empty() {
        errors.required(&path.child("name"), "name or generateName is required");
    } else {
        errors.invalid_each(&path.child("name"), name, rule.check(name, false));
    }
    let namespace = meta.text("namespace");
    let at = path.child("namespace");
    match (rules.namespaced, namespace.is_empty()) {
        (true, true) => errors.required(&at, ""),
        (true, false) => {
            errors.invalid_each(&at, namespace, NameRule::Label.check(namespace, false))
        }
        (false, false) => errors.forbidden(&at, "not allowed on this type"),
        (false, true) => {}
    }
    let generation = meta.int("generation");
    errors.declarative(|errors| errors.non_negative(&path.child("generation"), generation));
    validate_labels(meta.at("labels"), &path.child("labels"), errors);
    validate_annotations(meta.at("annotations"), &path.child("annotations"), errors);
    validate_owners(meta, &path.child("ownerReferences"), errors);
    validate_finalizers(meta, &path.child("finalizers"), errors);
}

/// Limits the length of a new object's name if its kind allows any path segment as a name. This check is not part of
/// [`validate`], because that function also checks the metadata embedded in objects that are already stored.
pub(super) fn limit_name(object: &Value, rules: &KindProperties, errors: &mut Errors) {
    if rules.name != NameRule::PathSegment {
        return;
    }
    for key in ["generateName", "name"] {
        if object.at("metadata").text(key).len() > NAME_BYTES_MAX {
            errors.too_long(&Path::new("metadata").child(key), NAME_BYTES_MAX);
        }
    }
}

/// Checks the metadata of an update.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("metadata");
    let new = new.at("metadata");
    let old = old.at("metadata");
    let finalizers = path.child("finalizers");
    if old.has("deletionTimestamp") {
        validate_no_new_finalizers(new, old, &finalizers, errors);
    }
    for key in ["name", "namespace"] {
        immutable(new.at(key), old.at(key), &path.child(key), errors);
    }
    errors.declarative(|errors| {
        for key in [
            "uid",
            "creationTimestamp",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
        ] {
            declared_immutable(new.at(key), old.at(key), &path.child(key), errors);
        }
    });
    validate_labels(new.at("labels"), &path.child("labels"), errors);
    validate_annotations(new.at("annotations"), &path.child("annotations"), errors);
    validate_owners(new, &path.child("ownerReferences"), errors);
    validate_finalizers(new, &finalizers, errors);
}

/// Checks the labels and annotations in the metadata of a template. The name and the finalizers are not checked.
pub fn validate_template(meta: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_labels(meta.at("labels"), &path.child("labels"), errors);
    validate_annotations(meta.at("annotations"), &path.child("annotations"), errors);
}

/// Checks the metadata of a template that carries labels and annotations and nothing else.
pub fn validate_bare_template(meta: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_annotations(meta.at("annotations"), &path.child("annotations"), errors);
    validate_labels(meta.at("labels"), &path.child("labels"), errors);
    for (key, _) in meta.as_object().into_iter().flatten() {
        if !matches!(key.as_str(), "annotations" | "labels") && !meta.is_empty_at(key) {
            errors.forbidden(&path.child(key), "cannot be set");
        }
    }
}

/// Checks a map of labels.
pub fn validate_labels(labels: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(map) = labels.as_object() else {
        return;
    };
    for (key, value) in map {
        errors.invalid_each(path, key, qualified_name(key));
        let value = value.as_str().unwrap_or("");
        errors.invalid_each(path, value, label_value(value));
    }
}

/// Checks a map of annotations and its size.
pub fn validate_annotations(annotations: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(map) = annotations.as_object() else {
        return;
    };
    for key in map.keys() {
        // Annotation keys may have upper-case domains, unlike labels.
        errors.invalid_each(path, key, qualified_name(&key.to_lowercase()));
    }
    let bytes: usize = map
        .iter()
        .map(|(k, v)| k.len() + v.as_str().unwrap_or("").len())
        .sum();
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.too_long(path, ANNOTATIONS_BYTES_MAX);
    }
}

fn validate_owners(meta: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut controller: Option<&str> = None;
    for (i, owner) in meta.list("ownerReferences").iter().enumerate() {
        let at = path.index(i);
        let api_version = owner.text("apiVersion");
        let version = api_version.rsplit('/').next().unwrap_or("");
        if api_version.matches('/').count() > 1 || (version.is_empty() && !api_version.is_empty()) {
            errors.invalid(
                &at.child("apiVersion"),
                api_version,
                "must be <group>/<version> or <version>",
            );
        }
        for key in ["apiVersion", "kind", "name", "uid"] {
            if owner.is_empty_at(key) {
                errors.declarative(|errors| errors.required(&at.child(key), ""));
            }
        }
        if api_version == "v1" && owner.text("kind") == "Event" {
            errors.invalid(
                &at,
                owner,
                "/v1, Kind=Event is disallowed from being an owner",
            );
        }
        if owner.flag("controller") {
            let name = owner.text("name");
            match controller {
                None => controller = Some(name),
                Some(first) => {
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for \
                         {first} and {name}"
                    );
                    // Stop at the second owner reference that has `controller: true`. Further ones are not reported,
                    // because each error holds a copy of the whole list of owner references.
                    return errors.invalid(path, meta.at("ownerReferences"), detail);
                }
            }
        }
    }
}

fn validate_finalizers(meta: &Value, path: &Path<'_>, errors: &mut Errors) {
    let finalizers = meta.list("finalizers");
    let has = |name: &str| finalizers.iter().any(|f| f.as_str() == Some(name));
    for finalizer in finalizers {
        let finalizer = finalizer.as_str().unwrap_or("");
        errors.invalid_each(path, finalizer, qualified_name(finalizer));
    }
    if has("orphan") && has("foregroundDeletion") {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.invalid(path, meta.at("finalizers"), detail);
    }
    for (i, finalizer) in finalizers.iter().enumerate() {
        validate_finalizer(finalizer.as_str().unwrap_or(""), &path.index(i), errors);
    }
}

/// Checks one finalizer: a standard one, or `domain/name`.
pub fn validate_finalizer(finalizer: &str, path: &Path<'_>, errors: &mut Errors) {
    let malformed = qualified_name(finalizer);
    if !malformed.is_empty() {
        errors.invalid_each(path, finalizer, malformed);
    } else if !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer) {
        errors.invalid(path, finalizer, UNQUALIFIED_FINALIZER);
    }
}

fn validate_no_new_finalizers(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let before = BTreeSet::from_iter(old.list("finalizers").iter().map(Value::as_str));
    let added: Vec<String> = new
        .list("finalizers")
        .iter()
        .filter(|f| !before.contains(&f.as_str()))
        .map(|f| format!("{:?}", f.as_str().unwrap_or("")))
        .collect();
    if !added.is_empty() {
        let detail = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
            added.join(", ")
        );
        errors.forbidden(path, detail);
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    fn check(meta: Value, rules: &KindProperties) -> Vec<String> {
        let mut errors = Errors::new();
        validate(&json!({"metadata": meta}), rules, &mut errors);
        errors.finish().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn names_and_namespaces() {
        let ok: Vec<String> = vec![];
        assert_eq!(
            check(
                json!({"name": "a", "namespace": "b"}),
                &KindProperties::NAMESPACED
            ),
            ok
        );
        assert_eq!(
            check(json!({}), &KindProperties::NAMESPACED),
            [
                "metadata.name: Required value: name or generateName is required",
                "metadata.namespace: Required value",
            ]
        );
        assert_eq!(
            check(
                json!({"name": "a", "namespace": "b"}),
                &KindProperties::CLUSTER
            ),
            ["metadata.namespace: Forbidden: not allowed on this type"]
        );
        let errors = check(
            json!({"name": "A", "namespace": "b"}),
            &KindProperties::NAMESPACED,
        );
        assert!(
            errors[0]
                .starts_with("metadata.name: Invalid value: \"A\": a lowercase RFC 1123 subdomain")
        );
    }

    #[test]
    fn sizes_owners_and_finalizers() {
        let large = "x".repeat(ANNOTATIONS_BYTES_MAX);
        assert_eq!(
            check(
                json!({"name": "a", "annotations": {"k": large}}),
                &KindProperties::CLUSTER
            ),
            ["metadata.annotations: Too long: may not be more than 262144 bytes"]
        );
        let owner = |name: &str| json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": "u", "controller": true});
        let errors = check(
            json!({"name": "a", "ownerReferences": [owner("x"), owner("y")]}),
            &KindProperties::CLUSTER,
        );
        assert!(
            errors[0].ends_with("Found \"true\" in references for x and y"),
            "{errors:?}"
        );
        let errors = check(
            json!({"name": "a", "finalizers": ["mine"]}),
            &KindProperties::CLUSTER,
        );
        assert_eq!(
            errors,
            [
                "metadata.finalizers[0]: Invalid value: \"mine\": name is neither a standard finalizer name nor is it \
              fully qualified"
            ]
        );
    }

    #[test]
    fn updates_keep_identity_and_add_no_finalizer_while_deleting() {
        let mut errors = Errors::new();
        let old = json!({"metadata": {"name": "a", "uid": "1", "deletionTimestamp": "2024-01-01T00:00:00Z"}});
        let new = json!({"metadata": {"name": "a", "uid": "2", "deletionTimestamp": "2024-01-01T00:00:00Z",
                                      "finalizers": ["a.b/c"]}});
        validate_update(&new, &old, &mut errors);
        let errors: Vec<String> = errors.finish().iter().map(ToString::to_string).collect();
        assert_eq!(
            errors,
            [
                "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found \
                 new finalizers []string{\"a.b/c\"}",
                "metadata.uid: Invalid value: null: field is immutable",
            ]
        );
    }

    #[test]
    fn only_new_names_have_a_limit() {
        use crate::field::errors::testing::{create, update};

        let strategy = crate::kinds::rbac::cluster_role::DESCRIPTOR.strategy;
        for key in ["name", "generateName"] {
            let role = |bytes: usize| {
                let mut role = json!({"metadata": {"name": "a"}});
                role["metadata"][key] = "a".repeat(bytes).into();
                role
            };
            assert!(create(strategy, role(1024)).is_empty());
            let error = format!("metadata.{key}: Too long: may not be more than 1024 bytes");
            assert_eq!(create(strategy, role(1025)), [error]);
            assert!(update(strategy, role(1025), role(1025)).is_empty());
        }
    }

    #[test]
    fn a_missing_field_of_an_owner_is_reported_last_and_without_a_detail() {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
        let meta = json!({"name": "a", "ownerReferences": [owner], "finalizers": ["mine"]});
        let errors = check(meta, &KindProperties::CLUSTER);
        assert_eq!(errors.len(), 2, "{errors:?}");
        assert_eq!(errors[1], "metadata.ownerReferences[0].uid: Required value");
    }
}
