//! The review kinds of authorization.k8s.io. None of them is stored.

pub mod local_subject_access_review;
pub mod self_subject_access_review;
pub mod self_subject_rules_review;
pub mod subject_access_review;

use corten_json::Value;

use super::selectors::{validate_label_requirement, validate_value_count};
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::validation::declarative::union;

/// The kind of an access review, which determines the subjects and resources that the review may ask about.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    /// A SubjectAccessReview, which may ask about any subject and any namespace.
    Any,
    /// A LocalSubjectAccessReview, which may ask about any subject, but only about the resources of its own namespace.
    Local,
    /// A SelfSubjectAccessReview, which asks about the user who sends it.
    Sender,
}

fn validate_review(review: &Value, scope: Scope, errors: &mut Errors) {
    let spec = review.at("spec");
    let metadata = review.at("metadata");
    let resource = spec.opt("resourceAttributes");
    let other = spec.opt("nonResourceAttributes");
    let path = Path::new("spec.resourceAttributes");
    let other_path = Path::new("spec.nonResourceAttributes");
    let members = ["resourceAttributes", "nonResourceAttributes"];
    errors.declarative(|errors| union(spec, &members, &Path::new("spec"), errors));
    if scope != Scope::Sender && spec.is_empty_at("user") && spec.is_empty_at("groups") {
        let detail = "at least one of user or group must be specified";
        errors.invalid(&Path::new("spec.user"), "", detail);
    }
    for key in ["fieldSelector", "labelSelector"] {
        if let Some(selector) = resource.and_then(|resource| resource.opt(key)) {
            validate_selector(selector, key == "labelSelector", &path.child(key), errors);
        }
    }
    validate_no_metadata(review, scope, errors);
    if scope == Scope::Local {
        let namespace = resource.map(|resource| resource.text("namespace"));
        if let Some(namespace) = namespace.filter(|it| *it != metadata.text("namespace")) {
            errors.invalid(
                &path.child("namespace"),
                namespace,
                "must match metadata.namespace",
            );
        }
        if let Some(other) = other {
            errors.invalid(&other_path, other, "disallowed on this kind of request");
        }
    }
}

/// Validates the field selector or label selector of an access review. Unknown operators are accepted, so that a newer
/// client's request can still be authorized.
fn validate_selector(selector: &Value, of_labels: bool, path: &Path<'_>, errors: &mut Errors) {
    let raw = selector.text("rawSelector");
    let requirements = selector.list("requirements");
    let at = path.child("requirements");
    match (raw.is_empty(), requirements.is_empty()) {
        (false, false) => {
            let detail = "may not specified at the same time as requirements";
            errors.invalid(&path.child("rawSelector"), raw, detail);
        }
        (true, true) => {
            let detail =
                format!("when {path} is specified, requirements or rawSelector is required");
            errors.required(&at, &detail);
        }
        _ => {}
    }
    for (index, requirement) in requirements.iter().enumerate() {
        let at = at.index(index);
        if !of_labels && requirement.is_empty_at("key") {
            errors.required(&at.child("key"), "must be specified");
        }
        validate_value_count(requirement, &at, errors);
        if of_labels {
            validate_label_requirement(requirement, &at, errors);
        }
    }
}

fn validate_no_metadata(review: &Value, scope: Scope, errors: &mut Errors) {
    // These metadata fields are exempt from the rule that a review has no metadata, because the server itself sets or
    // clears them before validation.
    let is_ignored = |key: &str| {
        matches!(
            key,
            "managedFields"
                | "namespace"
                | "uid"
                | "creationTimestamp"
                | "deletionTimestamp"
                | "deletionGracePeriodSeconds"
                | "selfLink"
        )
    };
    let metadata = review.at("metadata");
    let is_set = |(key, value): (&str, &Value)| {
        !is_ignored(key) && !metadata.is_empty_at(key) && *value != 0
    };
    if review.entries("metadata").any(is_set) {
        let detail = match scope {
            Scope::Local => "must be empty except for namespace",
            Scope::Any | Scope::Sender => "must be empty",
        };
        errors.invalid(&Path::new("metadata"), metadata, detail);
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;

    /// Validates an access review with this metadata and spec, and returns the field paths of the errors.
    fn check(scope: Scope, metadata: Value, spec: Value) -> Vec<String> {
        let mut errors = Errors::new();
        validate_review(
            &json!({"metadata": metadata, "spec": spec}),
            scope,
            &mut errors,
        );
        errors
            .finish()
            .into_iter()
            .map(|error| error.path)
            .collect()
    }

    #[test]
    fn a_review_needs_one_set_of_attributes_and_a_subject() {
        let check = |scope, spec| check(scope, json!({}), spec);
        assert!(check(Scope::Sender, json!({"resourceAttributes": {}})).is_empty());
        assert_eq!(
            check(Scope::Any, json!({"resourceAttributes": {}})),
            ["spec.user"]
        );
        assert_eq!(check(Scope::Sender, json!({})), ["spec"]);
        assert_eq!(check(Scope::Any, json!({})), ["spec.user", "spec"]);
        let both = json!({"resourceAttributes": {}, "nonResourceAttributes": {}});
        assert_eq!(check(Scope::Sender, both), ["spec"]);
    }

    #[test]
    fn a_review_has_no_name() {
        let spec = json!({"user": "u", "resourceAttributes": {"namespace": "a"}});
        let unset =
            json!({"namespace": "a", "name": "", "generation": 0, "creationTimestamp": null});
        assert!(check(Scope::Local, unset, spec.clone()).is_empty());
        assert_eq!(check(Scope::Any, json!({"name": "n"}), spec), ["metadata"]);
    }

    #[test]
    fn a_selector_is_text_or_requirements_of_any_operator() {
        let check = |selector| {
            check(
                Scope::Sender,
                json!({}),
                json!({"resourceAttributes": {"labelSelector": selector}}),
            )
        };
        let requirements = json!([{"key": "a", "operator": "Newer"}]);
        assert!(check(json!({"requirements": requirements})).is_empty());
        assert_eq!(
            check(json!({})),
            ["spec.resourceAttributes.labelSelector.requirements"]
        );
        let both = json!({"rawSelector": "a", "requirements": requirements});
        assert_eq!(
            check(both),
            ["spec.resourceAttributes.labelSelector.rawSelector"]
        );
    }
}
