//! Tests of device taints, partitions and shared devices in the kinds of resource.k8s.io. `e2e/upstream` has more
//! cases.

use corten_json::{Value, json};
use jiff::Timestamp;

use super::{device_taint_rule, resource_claim, resource_slice};
use crate::field::errors::testing::{create, create_at, update, with};
use crate::level::ApiLevel;
use crate::strategy::{Operation, Request};

/// Validates a ResourceSlice with this one device. Asserts that there is exactly one error that contains `expected`, or
/// no error if `expected` is empty.
fn check_device(device: Value, expected: &str) {
    let found = create(resource_slice::DESCRIPTOR.strategy, slice_with(device));
    check_errors(&found, expected);
}

fn slice_with(mut device: Value) -> Value {
    device["name"] = json!("a");
    json!({"metadata": {"name": "s"}, "spec": {"driver": "d.io", "nodeName": "n",
        "pool": {"name": "n", "resourceSliceCount": 1}, "devices": [device]}})
}

/// Asserts that `found` is exactly one error that contains `expected`, or no error if `expected` is empty.
fn check_errors(found: &[String], expected: &str) {
    assert_eq!(found.len(), usize::from(!expected.is_empty()), "{found:?}");
    assert!(found.concat().contains(expected), "{found:?}");
}

#[test]
fn devices_have_valid_taints_counters_and_binding_conditions() {
    for (device, expected) in [
        (json!({"taints": [{"key": "k", "effect": "None"}]}), ""),
        (json!({"taints": [{"key": "k"}]}), "effect: Required"),
        (
            json!({"consumesCounters": [{"counterSet": "s"}]}),
            "counters: Required",
        ),
        (json!({"allNodes": true}), "can only be set if"),
        (json!({"bindingConditions": ["A"]}), "are required to use"),
        (
            json!({"bindingConditions": ["A"], "bindingFailureConditions": ["A"]}),
            "must not overlap",
        ),
        (
            json!({"capacity": {"m": {"value": "1", "requestPolicy": {}}}}),
            "allowMultipleAllocations must be true",
        ),
    ] {
        check_device(device, expected);
    }
}

#[test]
fn a_request_policy_allows_its_default_and_stays_within_the_capacity() {
    let values = |all: [&str; 2]| json!({"default": "2", "validValues": all});
    let range =
        |min: &str, step: &str| json!({"default": "2", "validRange": {"min": min, "step": step}});
    for (policy, expected) in [
        (values(["1", "2"]), ""),
        (values(["2", "1"]), "ascending order"),
        (values(["2", "9"]), "larger than capacity"),
        (values(["1", "3"]), "default value is not valid"),
        (range("500m", "250m"), ""),
        (range("1", "2"), "not a multiple"),
        (range("1", "0"), "greater than zero"),
        (range("3", "1"), "default is less than min"),
        (range("1", "1u"), "milli value"),
    ] {
        let capacity = json!({"m": {"value": "8", "requestPolicy": policy}});
        check_device(
            json!({"allowMultipleAllocations": true, "capacity": capacity}),
            expected,
        );
    }
}

#[test]
fn the_level_decides_on_selectors_and_attribute_domains() {
    let selectors = json!([{"cel": {"expression": "device.allowMultipleAllocations"}}]);
    let request = json!({"name": "a", "exactly": {"deviceClassName": "c", "selectors": selectors}});
    for (devices, expected) in [
        (json!({"requests": [request]}), [1, 0]),
        (
            json!({"constraints": [{"matchAttribute": "D.io/a"}]}),
            [0, 1],
        ),
        (json!({"constraints": [{}]}), [1, 1]),
    ] {
        let claim =
            json!({"metadata": {"name": "a", "namespace": "b"}, "spec": {"devices": devices}});
        let errors =
            |level| create_at(level, resource_claim::DESCRIPTOR.strategy, claim.clone()).len();
        assert_eq!(
            [ApiLevel::V35, ApiLevel::V37].map(errors),
            expected,
            "{claim}"
        );
    }
}

#[test]
fn a_new_effect_renews_the_time_unless_the_client_sets_one() {
    let now: Timestamp = "2003-01-01T00:00:00Z".parse().unwrap();
    let request = Request {
        now,
        username: "",
        uid: "",
        groups: &[],
        extra: &Default::default(),
    };
    let rule = |effect: &str, year: u32| {
        let taint =
            json!({"key": "k", "effect": effect, "timeAdded": format!("{year}-01-01T00:00:00Z")});
        json!({"metadata": {"name": "r"}, "spec": {"taint": taint}})
    };
    let strategy = device_taint_rule::DESCRIPTOR.strategy;
    for (effect, given, expected) in [
        ("None", 2001, 2001),
        ("NoExecute", 2001, 2003),
        ("NoExecute", 2002, 2002),
    ] {
        let mut new = rule(effect, given);
        strategy.record_request(&mut new, Some(&rule("None", 2001)), &request);
        assert_eq!(new, rule(effect, expected));
    }
    let row = Value::Array(strategy.row(&rule("None", 2003), now));
    assert_eq!(row, json!(["r", "k", "", "None", "0s", "<unknown>"]));
}

#[test]
fn a_list_attribute_has_valid_items_and_is_neither_empty_nor_too_long() {
    for (attribute, expected) in [
        (json!({"ints": vec![1; 48]}), ""),
        (json!({"ints": vec![1; 49]}), "must not exceed 48"),
        (json!({"int": 1, "ints": []}), "ints: Invalid value: []"),
        (json!({"strings": ["a".repeat(65)]}), "strings[0]: Too long"),
        (json!({"versions": ["1.0.0", "1"]}), "versions[1]: Invalid"),
    ] {
        check_device(json!({"attributes": {"a": attribute}}), expected);
    }
}

#[test]
fn stricter_rules_for_devices_hold_from_level_38_and_only_if_the_devices_change() {
    let strategy = resource_slice::DESCRIPTOR.strategy;
    let consuming = |counter: Value| json!({"consumesCounters": [{"counterSet": "s", "counters": {"c": counter}}]});
    for (device, expected) in [
        (
            consuming(json!({})),
            "counters[c]: Invalid value: \"\": must specify one of: `value`, `valueFrom`",
        ),
        (
            consuming(json!({"value": "-1"})),
            "counters[c].value: Invalid value: \"-1\": must be greater than or equal to 0",
        ),
        (
            json!({"attributes": {"a/b/c": {"int": 1}}}),
            "must not contain more than one slash",
        ),
        (
            json!({"attributes": {"a": {"version": "1.0.1234567890123456789"}}}),
            "at most 18 digits",
        ),
    ] {
        let slice = slice_with(device);
        check_errors(&create(strategy, slice.clone()), expected);
        check_errors(&create_at(ApiLevel::V37, strategy, slice.clone()), "");
        let newer = with(slice.clone(), "/spec/pool/generation", json!(2));
        check_errors(&update(strategy, newer, slice), "");
    }
}

#[test]
fn preparing_is_skipped_only_together_with_unpreparing() {
    for (skipped, expected) in [
        (json!(["NodeUnprepareResources"]), ""),
        (json!(["NodePrepareResources", "*"]), ""),
        (json!(["NodePrepareResources"]), "cannot be skipped unless"),
        (json!(["*", "*"]), "[1]: Duplicate value: \"*\""),
        (json!(["Other"]), "[0]: Unsupported value"),
    ] {
        let slice = with(slice_with(json!({})), "/spec/skipNodeOperations", skipped);
        let found = create(resource_slice::DESCRIPTOR.strategy, slice);
        check_errors(&found, expected);
    }
}

#[test]
fn a_claim_asks_for_valid_capacities_and_calls_includes_from_level_38() {
    let capacity = |requests: Value| json!({"capacity": {"requests": requests}});
    let includes = "device.attributes['d.io'].zones.includes(1)";
    for (mut exactly, at_37, at_38) in [
        (capacity(json!({"a": "-1"})), "", "requests[a]: Invalid"),
        (capacity(json!({"a-b": "1"})), "", "C identifier"),
        (
            json!({"selectors": [{"cel": {"expression": includes}}]}),
            "undeclared reference to 'includes'",
            "",
        ),
    ] {
        exactly["deviceClassName"] = json!("c");
        let claim = json!({"metadata": {"name": "a", "namespace": "b"},
            "spec": {"devices": {"requests": [{"name": "a", "exactly": exactly}]}}});
        let strategy = resource_claim::DESCRIPTOR.strategy;
        check_errors(&create_at(ApiLevel::V37, strategy, claim.clone()), at_37);
        check_errors(&create_at(ApiLevel::V38, strategy, claim), at_38);
    }
}

#[test]
fn a_rule_for_all_devices_says_so_and_names_no_device() {
    let strategy = device_taint_rule::DESCRIPTOR.strategy;
    let rule = |selector: Value| {
        json!({"metadata": {"name": "r"},
            "spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": "None"}}})
    };
    for (selector, expected) in [
        (json!({"all": true}), ""),
        (json!({"all": false}), "must not be equal to false"),
        (
            json!({"all": true, "pool": "p"}),
            "pool: Forbidden: may not be set when all is set",
        ),
    ] {
        check_errors(&create(strategy, rule(selector.clone())), expected);
        let found = create_at(ApiLevel::V37, strategy, rule(selector));
        check_errors(&found, "requires API level 38");
    }
    let checked = Operation::Create.validate_at(ApiLevel::V38, strategy, &rule(json!({})));
    assert!(checked.into_result().unwrap()[0].contains("an empty selector"));
}
