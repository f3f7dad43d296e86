//! Validation of the annotations with which a Deployment, ReplicaSet or Job names a Workload object and one of its pod
//! group templates.

use corten_json::Value;

use crate::features::Feature;
use crate::field::{Errors, Path};
use crate::json::Get;
use crate::rules::keys::{GROUP_TEMPLATE_NAME, WORKLOAD_NAME};

/// The annotations that must be set together.
pub(super) const PAIR: [&str; 2] = [WORKLOAD_NAME, GROUP_TEMPLATE_NAME];

const ANNOTATIONS: Path<'static> = Path::new("metadata.annotations");

/// Checks that a new object has a value for both annotations of [`PAIR`], or has neither annotation.
pub(super) fn validate_new(object: &Value, errors: &mut Errors) {
    validate_pair(object, &ANNOTATIONS, errors);
}

/// Checks the Job template of a CronJob like a new object, unless the annotations of [`PAIR`] are the same as in the
/// stored template `old`. `old` is null for a new CronJob.
pub(super) fn validate_job_template(new: &Value, old: &Value, errors: &mut Errors) {
    if PAIR.iter().any(|key| is_changed(key, new, old)) {
        let path = Path::new("spec.jobTemplate.metadata.annotations");
        validate_pair(new, &path, errors);
    }
}

/// Checks that an update does not add, change or remove any of the annotations `keys`.
pub(super) fn validate_change(keys: &[&str], new: &Value, old: &Value, errors: &mut Errors) {
    if !Feature::WorkloadAnnotationValidation.is_on(errors.level()) {
        return;
    }
    for key in keys {
        if is_changed(key, new, old) {
            let value = annotations(new).text(key);
            errors.invalid(&ANNOTATIONS.key(key), value, "field is immutable");
        }
    }
}

fn validate_pair(object: &Value, path: &Path<'_>, errors: &mut Errors) {
    let annotations = annotations(object);
    if !Feature::WorkloadAnnotationValidation.is_on(errors.level())
        || !PAIR.iter().any(|key| annotations.has(key))
    {
        return;
    }
    let detail = format!(
        "must be set to a non-empty value when {WORKLOAD_NAME} or {GROUP_TEMPLATE_NAME} is set"
    );
    for key in PAIR {
        if annotations.text(key).is_empty() {
            errors.required(&path.key(key), &detail);
        }
    }
}

fn is_changed(key: &str, new: &Value, old: &Value) -> bool {
    annotations(new).opt_text(key) != annotations(old).opt_text(key)
}

fn annotations(object: &Value) -> &Value {
    object.at("metadata").at("annotations")
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, create_at, update, update_at, with};
    use crate::kinds::apps::{deployment, replica_set};
    use crate::kinds::batch::{cron_job, job};
    use crate::level::ApiLevel;
    use crate::rules::keys::PARENT_COMPOSITE_POD_GROUP;
    use crate::strategy::{Operation, Strategy};

    const MISSING: &str = "metadata.annotations[scheduling.k8s.io/group-template-name]: Required value: must be set to \
        a non-empty value when scheduling.k8s.io/workload-name or scheduling.k8s.io/group-template-name is set";

    fn object(restart_policy: &str) -> Value {
        json!({"metadata": {"name": "a", "namespace": "n", "uid": "u"}, "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}},
                "spec": {"restartPolicy": restart_policy, "containers": [{"name": "c", "image": "i"}]}}}})
    }

    fn manual_job() -> Value {
        with(object("Never"), "/spec/manualSelector", json!(true))
    }

    fn workloads() -> [(&'static dyn Strategy, Value); 3] {
        [
            (deployment::DESCRIPTOR.strategy, object("Always")),
            (replica_set::DESCRIPTOR.strategy, object("Always")),
            (job::DESCRIPTOR.strategy, manual_job()),
        ]
    }

    fn annotated(mut object: Value, keys: &[&str]) -> Value {
        object["metadata"]["annotations"] = json!({});
        for key in keys {
            object["metadata"]["annotations"][*key] = json!("x");
        }
        object
    }

    #[test]
    fn a_new_object_has_both_annotations_or_neither_from_level_38() {
        for (strategy, plain) in workloads() {
            let half = annotated(plain.clone(), &[WORKLOAD_NAME]);
            assert_eq!(create(strategy, half.clone()), [MISSING]);
            assert_eq!(create_at(ApiLevel::V37, strategy, half).concat(), "");
            assert_eq!(create(strategy, annotated(plain, &PAIR)).concat(), "");
        }
    }

    #[test]
    fn the_annotations_are_immutable_from_level_38() {
        let expected = "metadata.annotations[scheduling.k8s.io/workload-name]: Invalid value: \"\": field is immutable";
        for (strategy, plain) in workloads() {
            let half = annotated(plain.clone(), &[WORKLOAD_NAME]);
            assert_eq!(update(strategy, half.clone(), half.clone()).concat(), "");
            assert_eq!(update(strategy, plain.clone(), half.clone()), [expected]);
            let errors = Operation::Status(&half).validate(strategy, &plain).finish();
            assert_eq!(errors[0].to_string(), expected);
            assert_eq!(update_at(ApiLevel::V37, strategy, plain, half).concat(), "");
        }
    }

    #[test]
    fn the_parent_group_of_a_job_is_immutable() {
        let new = annotated(manual_job(), &[PARENT_COMPOSITE_POD_GROUP]);
        assert_eq!(update(job::DESCRIPTOR.strategy, new, manual_job()).len(), 1);
    }

    #[test]
    fn a_job_template_is_checked_only_if_its_annotations_change() {
        let strategy = cron_job::DESCRIPTOR.strategy;
        let cron_job = |keys: &[&str]| {
            let spec = with(object("Never")["spec"].clone(), "/selector", Value::Null);
            let template = annotated(json!({"metadata": {}, "spec": spec}), keys);
            json!({"metadata": {"name": "a", "namespace": "n"},
                "spec": {"schedule": "* * * * *", "jobTemplate": template}})
        };
        let half = cron_job(&[WORKLOAD_NAME]);
        let expected = [format!("spec.jobTemplate.{MISSING}")];
        assert_eq!(create(strategy, half.clone()), expected);
        assert_eq!(update(strategy, half.clone(), cron_job(&PAIR)), expected);
        assert_eq!(update(strategy, half.clone(), half.clone()).concat(), "");
        assert_eq!(update(strategy, cron_job(&PAIR), half).concat(), "");
    }
}
