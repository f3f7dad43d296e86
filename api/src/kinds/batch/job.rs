//! Job: runs pods until a number of them succeed.
//!
//! Invariant: unless `manualSelector` is set, the selector matches only the Job's own pods, by its uid.

mod policies;
mod selector;
mod status;
pub(crate) mod validate;

use corten_json::Value;
use jiff::Timestamp;

pub use self::selector::{CONTROLLER_UID_LABEL, JOB_NAME_LABEL, UID_LABELS};
use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::{Get, default_to, items_at, keep, object_at, set};
use crate::kinds::apps::workload::pod_name_warning;
use crate::kinds::core::pod;
use crate::kinds::table;
use crate::level::ApiLevel;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{
    Column, Fields, Generation, KindProperties, Operation, ResourceDescriptor, Strategy,
    Subresource, duration,
};

/// `jobs` of batch/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "batch",
    version: "v1",
    kind: "Job",
    list_kind: "JobList",
    resource: "jobs",
    singular: "job",
    short_names: &[],
    categories: &["all"],
    namespaced: true,
    storage_prefix: "jobs",
    subresources: &[Subresource::status("Job")],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::text("Status", "How far it has come."),
        Column::text("Completions", "Pods that ended well out of those wanted."),
        Column::text("Duration", "Time from its start to its end, or until now."),
        Column::AGE,
        Column::text("Containers", "Names of the template's containers.").wide(),
        Column::text("Images", "Images of the template's containers.").wide(),
        Column::text("Selector", "Labels of its pods.").wide(),
    ],
    strategy: &Job,
};

/// The number of completions above which an Indexed Job's status may be unable to track its indexes if many fail. A Job
/// above it gets a warning if its parallelism is high too.
const COMPLETIONS_SOFT_MAX: i64 = 100_000;
/// The parallelism above which an Indexed Job gets a warning if it also has more than `COMPLETIONS_SOFT_MAX`
/// completions.
const PARALLELISM_SOFT_MAX: i64 = 10_000;

struct Job;

static PROPERTIES: KindProperties = KindProperties {
    status: true,
    generation: Generation::Spec,
    ..KindProperties::NAMESPACED
};

impl Strategy for Job {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    /// Prevents a status update from clearing a suspended Job's `status.startTime`, at API levels that lack the feature
    /// `MutablePodResourcesForSuspendedJobs`.
    ///
    /// The current Job controller clears the start time when it suspends a Job. But the Job controller of Corten 0.1
    /// cannot finish a Job that has no start time.
    fn prepare_for_level(&self, new: &mut Value, operation: Operation<'_>, level: ApiLevel) {
        if let Operation::Status(old) = operation
            && !Feature::MutablePodResourcesForSuspendedJobs.is_on(level)
            && old["spec"]["suspend"] == true
            && let Some(status) = new.get_mut("status").filter(|it| !it.has("startTime"))
        {
            keep(status, old.at("status"), "startTime");
        }
    }

    fn default(&self, object: &mut Value) {
        let Some(spec) = object_at(object, "spec") else {
            return;
        };
        default_template(spec);
        if !spec.has("completions") && !spec.has("parallelism") {
            set(spec, "completions", 1);
        }
        default_to(spec, "parallelism", 1);
        // If a Job has `backoffLimitPerIndex`, its overall `backoffLimit` defaults to the largest possible value, so
        // that only the per-index limit applies.
        let tries = if spec.has("backoffLimitPerIndex") {
            i32::MAX
        } else {
            6
        };
        default_to(spec, "backoffLimit", tries);
        default_to(spec, "completionMode", "NonIndexed");
        default_to(spec, "suspend", false);
        let replacement = if spec.has("podFailurePolicy") {
            "Failed"
        } else {
            "TerminatingOrFailed"
        };
        default_to(spec, "podReplacementPolicy", replacement);
        default_to(spec, "manualSelector", false);
        default_labels(object);
    }

    fn init(&self, object: &mut Value) {
        object_at(object, "status");
        selector::generate(object);
        default_labels(object);
    }

    /// Replaces the Job's labels with those of its pod template, including the generated labels. In upstream, a Job
    /// that is created without labels shares one map with its template (`pkg/apis/batch/v1/defaults.go`), and so gets
    /// the generated labels too.
    fn init_labels(&self, object: &mut Value) {
        crate::meta::metadata_mut(object).remove("labels");
        default_labels(object);
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate::job(object, errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate::change(new, old, errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut Errors) {
        validate::annotations_change(new, old, errors);
        status::validate(new, old, errors);
    }

    fn warnings_of_new(&self, object: &Value) -> Vec<String> {
        pod_name_warning(object).into_iter().collect()
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        spec_warnings(object.at("spec"), &Path::new("spec"))
    }

    fn set_generated_name(&self, object: &mut Value, name: &str) {
        selector::rename(object, name);
    }

    /// Deleting a Job orphans its pods by default, for compatibility with the behaviour before garbage collection
    /// existed.
    fn orphans_by_default(&self) -> bool {
        true
    }

    fn deletion_warning(&self) -> Option<&'static str> {
        Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them \
             or set propagationPolicy=Orphan to suppress this warning",
        )
    }

    fn add_fields<'a>(&self, object: &'a Value, fields: &mut Fields<'a>) {
        let succeeded = object.at("status").int("succeeded").unwrap_or(0);
        fields.add("status.successful", succeeded.to_string());
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let spec = object.at("spec");
        let (containers, images) = table::containers_and_images(spec.at("template").at("spec"));
        vec![
            meta.text("name").into(),
            state(object).into(),
            completions(object).into(),
            time_taken(object.at("status"), now).into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
            containers.into(),
            images.into(),
            table::label_selector(spec.at("selector")).into(),
        ]
    }
}

/// Applies the pod template defaults of a Job spec, in a Job or a CronJob.
pub(super) fn default_template(spec: &mut Value) {
    if let Some(template) = object_at(spec, "template") {
        pod::default_template(template);
    }
    let Some(policy) = spec.get_mut("podFailurePolicy") else {
        return;
    };
    for rule in items_at(policy, "rules") {
        for pattern in items_at(rule, "onPodConditions") {
            default_to(pattern, "status", "True");
        }
    }
}

/// Warnings for a Job spec.
pub(super) fn spec_warnings(spec: &Value, path: &Path<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let count = |key: &str| spec.int(key).unwrap_or(0);
    if spec.text("completionMode") == "Indexed"
        && count("completions") > COMPLETIONS_SOFT_MAX
        && count("parallelism") > PARALLELISM_SOFT_MAX
    {
        found.push(format!(
            "{}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail",
            path
        ));
    }
    found.extend(pod::warnings(spec.at("template"), &path.child("template")));
    found
}

/// Copies the labels of a Job's pod template to the Job, if the Job has no labels of its own.
fn default_labels(object: &mut Value) {
    let labels = object.at("spec").at("template").at("metadata").at("labels");
    if labels.as_object().is_none_or(corten_json::Map::is_empty)
        || !object.at("metadata").is_empty_at("labels")
    {
        return;
    }
    let labels = labels.clone();
    if let Some(meta) = object_at(object, "metadata") {
        set(meta, "labels", labels);
    }
}

fn state(object: &Value) -> &'static str {
    let is = |r#type| status::is_true(object.at("status"), r#type);
    if is("Complete") {
        "Complete"
    } else if is("Failed") {
        "Failed"
    } else if object.at("metadata").has("deletionTimestamp") {
        "Terminating"
    } else if is("Suspended") {
        "Suspended"
    } else if is("FailureTarget") {
        "FailureTarget"
    } else if is("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

fn completions(object: &Value) -> String {
    let spec = object.at("spec");
    let succeeded = object.at("status").int("succeeded").unwrap_or(0);
    match (spec.int("completions"), spec.int("parallelism")) {
        (Some(wanted), _) => format!("{succeeded}/{wanted}"),
        (None, Some(at_once)) if at_once > 1 => format!("{succeeded}/1 of {at_once}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn time_taken(status: &Value, now: Timestamp) -> String {
    let start = duration::parse(status.at("startTime"));
    let end = duration::parse(status.at("completionTime")).unwrap_or(now);
    start.map_or_else(String::new, |start| {
        duration::human(end.as_second() - start.as_second())
    })
}

#[cfg(test)]
mod tests;
