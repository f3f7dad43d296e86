//! Validation of StatefulSets on create and update.

use std::borrow::Cow;
use std::collections::BTreeSet;

use corten_json::{Value, json};

use super::claim;
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, object_at, remove, set};
use crate::kinds::apps::workload::{
    is_zero, validate_int_or_percent, validate_non_negative, validate_selector,
    validate_selector_matches, validate_template_life, validate_template_spec,
};
use crate::schema::same_field;
use crate::validation::names;

const IMMUTABLE: &[&str] = &[
    "selector",
    "volumeClaimTemplates",
    "serviceName",
    "podManagementPolicy",
];

/// How much of a StatefulSet's spec is validated. Updates skip some checks, because objects stored before a check was
/// added must remain updatable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Validate the whole spec, because the StatefulSet is being created.
    New,
    /// Validate an update of a StatefulSet, skipping checks of immutable fields.
    Update,
    /// Validate an update of a StatefulSet whose stored spec was already invalid, skipping the pod template as well as
    /// the checks of immutable fields.
    UpdateOfBroken,
}

/// Limits the number of a StatefulSet's claim templates times the number of its selector's labels, because each claim
/// of each pod gets a copy of those labels. Both lists are immutable, so the check is needed only on create. Upstream
/// has no limit.
pub(super) fn claim_labels(spec: &Value, errors: &mut Errors) {
    const COPIES_MAX: usize = 1000;
    let labels = spec.at("selector").entries("matchLabels").count();
    if labels * spec.list("volumeClaimTemplates").len() > COPIES_MAX {
        let detail = format!(
            "the number of claim templates times the number of selector labels may not exceed {COPIES_MAX}"
        );
        errors.forbidden(&Path::new("spec.volumeClaimTemplates"), detail);
    }
}

/// Validates an update of a StatefulSet's spec from `old` to `new`.
pub(super) fn change(new: &Value, old: &Value, errors: &mut Errors) {
    let mut before = Errors::at(errors.level());
    spec(old, Depth::Update, &mut before);
    let depth = if before.is_empty() {
        Depth::Update
    } else {
        Depth::UpdateOfBroken
    };
    spec(new, depth, errors);
    let path = Path::new("spec");
    for key in IMMUTABLE {
        if !same_field(("apps.v1.StatefulSetSpec", key), new.at(key), old.at(key)) {
            let at = path.child(key);
            errors.declarative(|errors| errors.invalid(&at, &Value::Null, "field is immutable"));
        }
    }
}

/// Validates a StatefulSet's spec. `depth` says which checks are skipped.
pub(super) fn spec(spec: &Value, depth: Depth, errors: &mut Errors) {
    let path = Path::new("spec");
    let at = path.child("podManagementPolicy");
    match spec.text("podManagementPolicy") {
        "OrderedReady" | "Parallel" => {}
        "" => errors.required(&at, ""),
        other => errors.invalid(&at, other, "must be 'OrderedReady' or 'Parallel'"),
    }
    let at = path.child("updateStrategy");
    update_strategy(spec.at("updateStrategy"), &at, errors);
    let at = path.child("persistentVolumeClaimRetentionPolicy");
    retention(spec.at("persistentVolumeClaimRetentionPolicy"), &at, errors);
    if depth == Depth::New {
        let at = path.child("volumeClaimTemplates");
        for (i, template) in spec.list("volumeClaimTemplates").iter().enumerate() {
            claim::validate(template.at("spec"), &at.index(i).child("spec"), errors);
        }
    }
    validate_non_negative(spec, &path, &["replicas", "minReadySeconds"], errors);
    let start = spec.at("ordinals").int("start");
    errors.non_negative(&path.child("ordinals.start"), start);
    let service = spec.text("serviceName");
    if depth == Depth::New && !service.is_empty() {
        let details = names::label(service, false);
        errors.invalid_each(&path.child("serviceName"), service, details);
    }
    if spec.has("selector") {
        validate_selector(spec, "statefulset", errors);
    } else {
        errors.declarative(|errors| errors.required(&path.child("selector"), ""));
    }
    validate_selector_matches(spec, errors);
    if depth != Depth::UpdateOfBroken {
        validate_template_spec(&checked_template(spec), &path.child("template"), errors);
    }
    validate_template_life(spec.at("template").at("spec"), "StatefulSet", errors);
}

fn update_strategy(strategy: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("rollingUpdate");
    let allows_recreate = Feature::StatefulSetRecreateStrategy.is_on(errors.level());
    let unknown = if allows_recreate {
        "must be 'RollingUpdate', 'OnDelete', or 'Recreate'"
    } else {
        "must be 'RollingUpdate' or 'OnDelete'"
    };
    match (strategy.text("type"), strategy.opt("rollingUpdate")) {
        ("", _) => errors.required(path, ""),
        ("Recreate", _) if !allows_recreate => errors.invalid(path, strategy, unknown),
        ("OnDelete" | "Recreate", Some(rolling)) => {
            errors.invalid(
                &at,
                rolling,
                "only allowed for updateStrategy 'RollingUpdate'",
            );
        }
        ("RollingUpdate", Some(rolling)) => {
            errors.non_negative(&at.child("partition"), rolling.int("partition"));
            if let Some(unavailable) = rolling.opt("maxUnavailable") {
                let at = at.child("maxUnavailable");
                validate_int_or_percent(unavailable, true, &at, errors);
                if is_zero(unavailable) {
                    errors.invalid(&at, unavailable, "cannot be 0");
                }
            }
        }
        ("OnDelete" | "Recreate" | "RollingUpdate", None) => {}
        _ => errors.invalid(path, strategy, unknown),
    }
}

fn retention(policy: &Value, path: &Path<'_>, errors: &mut Errors) {
    if policy.is_null() {
        return;
    }
    for key in ["whenDeleted", "whenScaled"] {
        let what = policy.text(key);
        if !matches!(what, "Retain" | "Delete") {
            errors.not_supported(&path.child(key), what, &["Retain", "Delete"]);
        }
    }
}

/// The StatefulSet's pod template as it should be validated, which is as its pods will be. `hostname` and `subdomain`
/// are removed because the controller sets them, and a volume is added for each claim template.
fn checked_template(spec: &Value) -> Cow<'_, Value> {
    let template = spec.at("template");
    let claims = spec.list("volumeClaimTemplates");
    let pod_spec = template.at("spec");
    let named = !pod_spec.is_empty_at("hostname") || !pod_spec.is_empty_at("subdomain");
    if claims.is_empty() && !named {
        return Cow::Borrowed(template);
    }
    let mut template = template.clone();
    if let Some(pod_spec) = object_at(&mut template, "spec") {
        remove(pod_spec, "hostname");
        remove(pod_spec, "subdomain");
        let mut names = Vec::new();
        let mut seen = BTreeSet::new();
        for claim in claims {
            let name = claim.at("metadata").text("name");
            if seen.insert(name) {
                names.push(name);
            }
        }
        let volume =
            |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mut volumes: Vec<Value> = names.iter().map(volume).collect();
        // The StatefulSet controller replaces a template's volume with the claim of the same name, so such a volume is
        // left out.
        let others = pod_spec.list("volumes").iter();
        volumes.extend(
            others
                .filter(|volume| !seen.contains(volume.text("name")))
                .cloned(),
        );
        if !volumes.is_empty() {
            set(pod_spec, "volumes", volumes);
        }
    }
    Cow::Owned(template)
}
