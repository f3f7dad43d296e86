//! Validation of Jobs on create and update.

use corten_json::Value;

use super::{policies, selector};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, items_at, keep, object_at, remove};
use crate::kinds::apps::workload::{validate_non_negative, validate_template_spec};
use crate::kinds::workload_annotations;
use crate::names;
use crate::rules::conditions;
use crate::rules::keys::{GROUP_TEMPLATE_NAME, PARENT_COMPOSITE_POD_GROUP, WORKLOAD_NAME};
use crate::strategy::{immutable, immutable_field};

const SPEC: &str = "batch.v1.JobSpec";
/// The maximum `parallelism` of an Indexed Job. The limit ensures that the list of completed indexes fits into the
/// Job's status.
const PARALLELISM_MAX: i64 = 100_000;
/// The maximum `maxFailedIndexes` of an Indexed Job. The limit ensures that the list of failed indexes fits into the
/// Job's status.
const FAILED_INDEXES_MAX: i64 = 100_000;
/// The number of completions above which a Job with `backoffLimitPerIndex` has lower limits on `parallelism` and
/// `maxFailedIndexes`, namely `PARALLELISM_MAX_OF_MANY` and `FAILED_INDEXES_MAX_OF_MANY`.
const COMPLETIONS_SOFT_MAX: i64 = 100_000;
const PARALLELISM_MAX_OF_MANY: i64 = 10_000;
const FAILED_INDEXES_MAX_OF_MANY: i64 = 10_000;
/// The maximum length of a Job's `spec.managedBy`, in bytes.
const MANAGED_BY_MAX: usize = 63;

const COUNTS: &[&str] = &[
    "parallelism",
    "completions",
    "activeDeadlineSeconds",
    "backoffLimit",
    "ttlSecondsAfterFinished",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
];

/// The immutable fields of a Job's spec that an update's validation checks after the pod template.
const IMMUTABLE: &[&str] = &[
    "completionMode",
    "podFailurePolicy",
    "backoffLimitPerIndex",
    "managedBy",
    "successPolicy",
];

/// Checks a new Job.
pub(super) fn job(job: &Value, errors: &mut Errors) {
    selector::validate_generated(job, true, errors);
    let body = job.at("spec");
    spec(body, &Path::new("spec"), errors);
    selector::validate(body, errors);
    workload_annotations::validate_new(job, errors);
    host_names(job, errors);
}

/// Validates an update of a Job. `stored` is the Job before the update.
pub(super) fn change(job: &Value, stored: &Value, errors: &mut Errors) {
    if !Feature::MutablePodResourcesForSuspendedJobs.is_on(errors.level()) {
        // At API levels without this feature, an update must not remove the labels that the server generated for a Job.
        // The older release that such a level is compatible with would reject every later update of that Job.
        selector::validate_generated(job, selector::has_prefixed_labels(stored), errors);
    }
    let new = job.at("spec");
    let old = stored.at("spec");
    let path = Path::new("spec");
    spec(new, &path, errors);
    selector::validate(new, errors);
    completions_change(new, old, errors);
    let stays = |key: &str, errors: &mut Errors| {
        immutable_field(
            (SPEC, key),
            new.at(key),
            old.at(key),
            &path.child(key),
            errors,
        );
    };
    stays("selector", errors);
    template_change(new.at("template"), stored, errors);
    for key in IMMUTABLE {
        stays(key, errors);
    }
    annotations_change(job, stored, errors);
    host_names(job, errors);
}

/// Checks that an update of a Job or of its status keeps the annotations that tie the Job to a Workload object.
pub(super) fn annotations_change(job: &Value, stored: &Value, errors: &mut Errors) {
    let keys = [
        WORKLOAD_NAME,
        GROUP_TEMPLATE_NAME,
        PARENT_COMPOSITE_POD_GROUP,
    ];
    workload_annotations::validate_change(&keys, job, stored, errors);
}

/// Validates an update of a Job's pod template. The template is immutable, except that queue controllers may change the
/// scheduling directives and container resources of a suspended Job while it has no active pods. At older API levels,
/// only the scheduling directives of a Job that has never started may change.
fn template_change(new: &Value, stored: &Value, errors: &mut Errors) {
    let spec = stored.at("spec");
    let status = stored.at("status");
    let old = spec.at("template");
    let path = Path::new("spec.template");
    let is_new = !status.has("startTime");
    let is_stopped = conditions::find_true(status.list("conditions"), "Suspended").is_some();
    let is_idle = (is_new || is_stopped) && status.int("active").unwrap_or(0) == 0;
    let resizes = Feature::MutablePodResourcesForSuspendedJobs.is_on(errors.level());
    match (spec.flag("suspend"), resizes) {
        (true, true) if is_idle => {
            let before = with_resources_of(new.at("spec"), with_directives_of(new, old).at("spec"));
            immutable_field(
                ("core.v1.Pod", "spec"),
                new.at("spec"),
                &before,
                &path.child("spec"),
                errors,
            );
        }
        (true, false) if is_new => immutable_field(
            (SPEC, "template"),
            new,
            &with_directives_of(new, old),
            &path,
            errors,
        ),
        _ => immutable_field((SPEC, "template"), new, old, &path, errors),
    }
}

/// Checks the spec of a Job, except for its selector.
pub(crate) fn spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_non_negative(spec, path, COUNTS, errors);
    if spec.has("maxFailedIndexes") && !spec.has("backoffLimitPerIndex") {
        let at = path.child("backoffLimitPerIndex");
        let detail = "must be set when maxFailedIndexes is set";
        errors.declarative(|errors| errors.required(&at, detail));
    }
    if let Some(manager) = spec.opt_text("managedBy") {
        managed_by(manager, &path.child("managedBy"), errors);
    }
    completion_mode(spec, path, errors);
    policies::failure(spec, &path.child("podFailurePolicy"), errors);
    policies::success(spec, &path.child("successPolicy"), errors);
    policies::replacement(spec, &path.child("podReplacementPolicy"), errors);
    validate_template_spec(spec.at("template"), &path.child("template"), errors);
    restart_policy(spec, &path.child("template.spec.restartPolicy"), errors);
}

fn managed_by(manager: &str, path: &Path<'_>, errors: &mut Errors) {
    match manager.split_once('/') {
        _ if manager.is_empty() => errors.required(path, ""),
        Some((host, rest)) if !host.is_empty() && !rest.is_empty() => {
            errors.invalid_each(path, host, names::dns1123_subdomain(host));
            errors.invalid_each(path, rest, names::http_path(rest));
        }
        _ => {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid(path, manager, detail);
        }
    }
    if manager.len() > MANAGED_BY_MAX {
        errors.too_long(path, MANAGED_BY_MAX);
    }
}

fn completion_mode(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    match spec.opt_text("completionMode") {
        Some("Indexed") => indexed(spec, path, errors),
        None | Some("NonIndexed") => {
            for key in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(count) = spec.opt(key) {
                    errors.invalid(&path.child(key), count, "requires indexed completion mode");
                }
            }
        }
        Some(other) => {
            let at = path.child("completionMode");
            errors.not_supported(&at, other, &["NonIndexed", "Indexed"]);
        }
    }
}

fn indexed(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let completions = spec.int("completions");
    let parallelism = spec.int("parallelism");
    let failures = spec.int("maxFailedIndexes");
    let at_parallelism = path.child("parallelism");
    let at_failures = path.child("maxFailedIndexes");
    if completions.is_none() {
        let at = path.child("completions");
        errors.required(&at, "when completion mode is Indexed");
    }
    at_most(
        parallelism,
        PARALLELISM_MAX,
        " when completion mode is Indexed",
        &at_parallelism,
        errors,
    );
    if let (Some(completions), Some(failures)) = (completions, failures)
        && failures > completions
    {
        let detail = "must be less than or equal to completions";
        errors.invalid(&at_failures, failures, detail);
    }
    at_most(failures, FAILED_INDEXES_MAX, "", &at_failures, errors);
    let many = completions.is_some_and(|completions| completions > COMPLETIONS_SOFT_MAX);
    if !many || !spec.has("backoffLimitPerIndex") {
        return;
    }
    if failures.is_none() {
        let detail = format!("must be specified when completions is above {COMPLETIONS_SOFT_MAX}");
        errors.required(&at_failures, &detail);
    }
    let when = format!(
        " when completions are above {COMPLETIONS_SOFT_MAX} and used with backoff limit per index"
    );
    let max = PARALLELISM_MAX_OF_MANY;
    at_most(parallelism, max, &when, &at_parallelism, errors);
    let max = FAILED_INDEXES_MAX_OF_MANY;
    at_most(failures, max, &when, &at_failures, errors);
}

fn at_most(value: Option<i64>, max: i64, when: &str, path: &Path<'_>, errors: &mut Errors) {
    if let Some(value) = value.filter(|value| *value > max) {
        let detail = format!("must be less than or equal to {max}{when}");
        errors.invalid(path, value, detail);
    }
}

/// Rejects `restartPolicy: Always`, with which pods would never finish.
fn restart_policy(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    match spec.at("template").at("spec").text("restartPolicy") {
        "Never" => {}
        "" | "Always" => errors.required(path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.has("podFailurePolicy") => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.invalid(path, "OnFailure", detail);
        }
        "OnFailure" => {}
        other => errors.not_supported(path, other, &["OnFailure", "Never"]),
    }
}

/// Checks that the hostnames of an Indexed Job's pods will be valid. A hostname is the Job's name plus the pod's index,
/// and the longest must be a DNS label.
fn host_names(job: &Value, errors: &mut Errors) {
    let spec = job.at("spec");
    let completions = spec.int("completions").unwrap_or(0);
    if spec.text("completionMode") != "Indexed" || completions <= 0 {
        return;
    }
    let name = job.at("metadata").text("name");
    let longest = format!("{name}-{}", completions - 1);
    if !names::dns1123_label(&longest).is_empty() {
        let detail = format!("will not able to create pod with invalid DNS label: {longest}");
        errors.invalid(&Path::new("metadata.name"), name, detail);
    }
}

/// Validates an update of a Job's `completions`. The field is mutable only for an Indexed Job, and only together with
/// an equal `parallelism`.
fn completions_change(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("spec.completions");
    let now = new.int("completions");
    let before = old.int("completions");
    if new.text("completionMode") != "Indexed" {
        immutable(new.at("completions"), old.at("completions"), &path, errors);
    } else if let Some(count) = now
        && now != before
        && now != new.int("parallelism")
    {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.invalid(&path, count, detail);
    }
}

/// A copy of the pod spec `old` in which each container has the `resources` of the corresponding container in `new`.
fn with_resources_of(new: &Value, old: &Value) -> Value {
    let mut mixed = old.clone();
    for list in ["initContainers", "containers"] {
        for (container, from) in items_at(&mut mixed, list).zip(new.list(list)) {
            keep(container, from, "resources");
        }
    }
    mixed
}

/// A copy of the pod template `old` with the scheduling directives of `new`: labels, annotations, node selector, node
/// affinity, tolerations and scheduling gates.
fn with_directives_of(new: &Value, old: &Value) -> Value {
    let mut mixed = old.clone();
    if let Some(meta) = object_at(&mut mixed, "metadata") {
        keep(meta, new.at("metadata"), "labels");
        keep(meta, new.at("metadata"), "annotations");
    }
    if let Some(pod_spec) = object_at(&mut mixed, "spec") {
        let from = new.at("spec");
        for key in ["nodeSelector", "tolerations", "schedulingGates"] {
            keep(pod_spec, from, key);
        }
        if let Some(affinity) = object_at(pod_spec, "affinity") {
            keep(affinity, from.at("affinity"), "nodeAffinity");
            if affinity.as_object().is_some_and(corten_json::Map::is_empty) && !from.has("affinity")
            {
                remove(pod_spec, "affinity");
            }
        }
    }
    mixed
}
