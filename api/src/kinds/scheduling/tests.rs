//! Tests of the validation of PodGroups and Workloads, mostly of what an update may change. `e2e/upstream` has more
//! cases.

use corten_json::{Value, json};

use super::{pod_group, workload};
use crate::field::errors::testing::{create, create_at, update};
use crate::level::ApiLevel;

fn gang(min_count: i64) -> Value {
    json!({"name": "t", "schedulingPolicy": {"gang": {"minCount": min_count}}})
}

fn with(mut spec: Value, key: &str, value: Value) -> Value {
    spec[key] = value;
    spec
}

fn object(spec: Value) -> Value {
    with(
        json!({"metadata": {"namespace": "n", "name": "g", "resourceVersion": "1"}}),
        "spec",
        spec,
    )
}

#[test]
fn a_group_has_exactly_one_policy_and_a_positive_min_count() {
    for (policy, expected) in [
        (json!({"basic": {}}), ""),
        (json!({"gang": {"minCount": 1}}), ""),
        (
            json!({}),
            r#": Invalid value: "": must specify one of: `basic`, `gang`"#,
        ),
        (
            json!({"basic": {}, "gang": {"minCount": 1}}),
            r#": Invalid value: "{basic, gang}": must specify exactly one of: `basic`, `gang`"#,
        ),
        (json!({"gang": {}}), ".gang.minCount: Required value"),
        (
            json!({"gang": {"minCount": -1}}),
            ".gang.minCount: Invalid value: -1: must be greater than or equal to 1",
        ),
    ] {
        let found = create(
            pod_group::DESCRIPTOR.strategy,
            object(json!({"schedulingPolicy": policy})),
        );
        assert_eq!(
            found.concat().trim_start_matches("spec.schedulingPolicy"),
            expected
        );
    }
}

#[test]
fn only_min_count_can_change_in_groups_and_templates() {
    let single = |spec| with(spec, "disruptionMode", json!({"single": {}}));
    for (new, errors) in [
        (single(gang(5)), 0),
        (single(gang(0)), 1),
        (with(gang(2), "disruptionMode", json!({"all": {}})), 1),
        (with(single(gang(2)), "priority", json!(1)), 1),
        (with(single(gang(2)), "preemptionPolicy", json!("Never")), 1),
        (
            with(single(gang(2)), "schedulingPolicy", json!({"basic": {}})),
            2,
        ),
    ] {
        let found = update(
            pod_group::DESCRIPTOR.strategy,
            object(new.clone()),
            object(single(gang(2))),
        );
        assert_eq!(found.len(), errors, "{found:?}");
        let of = |template: Value| object(json!({"podGroupTemplates": [template]}));
        let found = update(workload::DESCRIPTOR.strategy, of(new), of(single(gang(2))));
        assert_eq!(found.len(), errors, "{found:?}");
    }
}

#[test]
fn templates_cannot_be_added_or_removed() {
    let named =
        |name: &str| object(json!({"podGroupTemplates": [with(gang(1), "name", json!(name))]}));
    assert_eq!(
        update(workload::DESCRIPTOR.strategy, named("b"), named("a")),
        [
            "spec.podGroupTemplates[0]: Forbidden: item may not be added",
            "spec.podGroupTemplates: Forbidden: item may not be removed"
        ]
    );
}

#[test]
fn from_level_38_only_a_gang_is_disrupted_whole_and_priority_has_no_maximum() {
    let spec = json!({"schedulingPolicy": {"basic": {}}, "disruptionMode": {"all": {}}, "priority": 2_000_000_000});
    let errors_at = |level| create_at(level, pod_group::DESCRIPTOR.strategy, object(spec.clone()));
    assert_eq!(
        errors_at(ApiLevel::V37),
        ["spec.priority: Invalid value: 2000000000: must be less than or equal to 1000000000"]
    );
    assert_eq!(
        errors_at(ApiLevel::V38),
        [
            r#"spec.disruptionMode: Invalid value: cannot have "all" disruption mode when scheduling policy is other than "gang""#
        ]
    );
}

#[test]
fn the_templates_of_a_new_workload_share_one_known_preemption_policy() {
    let template = |name: &str, policy: &str| json!({"name": name, "schedulingPolicy": {"basic": {}}, "preemptionPolicy": policy});
    let templates = json!([template("a", "Never"), template("b", "Always")]);
    let mixed = object(json!({"podGroupTemplates": templates}));
    let strategy = workload::DESCRIPTOR.strategy;
    assert_eq!(
        create(strategy, mixed.clone()),
        [
            "spec: Invalid value: null: all priority, priorityClassName, and preemptionPolicy values must be identical, detected multiple values",
            r#"spec.podGroupTemplates[1].preemptionPolicy: Unsupported value: "Always": supported values: "Never", "PreemptLowerPriority""#
        ]
    );
    assert!(update(strategy, mixed.clone(), mixed).is_empty());
}
