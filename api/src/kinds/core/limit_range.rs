//! LimitRange: minimum, maximum and default resources for the containers, pods and claims of a namespace.

use std::collections::BTreeSet;

use corten_json::Value;
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::json::{Get, items_at, object_at};
use crate::quantity::{Format, Quantity};
use crate::rules::resources::is_limit_only;
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{Column, KindProperties, ResourceDescriptor, Strategy};
use crate::validation::{names, resources};

/// `limitranges` of v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "",
    version: "v1",
    kind: "LimitRange",
    list_kind: "LimitRangeList",
    resource: "limitranges",
    singular: "limitrange",
    short_names: &["limits"],
    categories: &[],
    namespaced: true,
    storage_prefix: "limitranges",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[Column::NAME, Column::CREATED_AT],
    strategy: &LimitRange,
};

/// The fields of an item in a LimitRange's `spec.limits` that map resource names to quantities.
const MAPS: [&str; 5] = [
    "max",
    "min",
    "default",
    "defaultRequest",
    "maxLimitRequestRatio",
];

/// The standard values of `type` in an item of a LimitRange. Domain-qualified types are allowed too.
const TYPES: &[&str] = &["Pod", "Container", "PersistentVolumeClaim"];

struct LimitRange;

static PROPERTIES: KindProperties = KindProperties {
    create_on_update: true,
    ..KindProperties::NAMESPACED
};

impl Strategy for LimitRange {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        let Some(spec) = object_at(object, "spec") else {
            return;
        };
        for item in items_at(spec, "limits") {
            if item.text("type") == "Container" {
                // In a LimitRange item for containers, a missing default limit (`default`) is taken from `max`. A
                // missing `defaultRequest` is taken from the default limit, or else from `min`.
                inherit(item, "default", "max");
                inherit(item, "defaultRequest", "default");
                inherit(item, "defaultRequest", "min");
            }
        }
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        validate_limits(object.at("spec").list("limits"), &[], errors);
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let stored = old.at("spec").list("limits");
        validate_limits(new.at("spec").list("limits"), stored, errors);
    }

    fn row(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        vec![
            meta.text("name").into(),
            meta.text("creationTimestamp").into(),
        ]
    }
}

fn inherit(item: &mut Value, to: &str, from: &str) {
    let given = item.at(from).as_object().cloned().unwrap_or_default();
    if given.is_empty() {
        return;
    }
    if let Some(existing) = object_at(item, to).and_then(Value::as_object_mut) {
        for (name, quantity) in given {
            existing.get_or_insert(&name, quantity);
        }
    }
}

/// Validates the items of a LimitRange. `stored` has the items of the stored object, and is empty for a new one.
fn validate_limits(items: &[Value], stored: &[Value], errors: &mut Errors) {
    let path = Path::new("spec.limits");
    let mut types = BTreeSet::new();
    for (i, item) in items.iter().enumerate() {
        let path = path.index(i);
        let kind = item.text("type");
        let details = names::qualified_name(kind);
        if !details.is_empty() {
            errors.invalid_each(&path.child("type"), kind, details);
        } else if !kind.contains('/') && !TYPES.contains(&kind) {
            let detail = "must be a standard limit type or fully qualified";
            errors.invalid(&path.child("type"), kind, detail);
        }
        if !types.insert(kind) {
            errors.duplicate(&path.child("type"), kind);
        }
        let old = stored.iter().find(|old| old.text("type") == kind);
        validate_item(item, old, &path, errors);
    }
}

/// Validates one item of a LimitRange. `old` is the stored item of the same type. Release 0.2 accepted names and
/// defaults that upstream refuses, and an update may keep those.
fn validate_item(item: &Value, old: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    let kind = item.text("type");
    let mut names = BTreeSet::new();
    for map in MAPS {
        let at = path.child(map);
        let defaults = matches!(map, "default" | "defaultRequest");
        if kind == "Pod" && defaults {
            if !item.is_empty_at(map) {
                errors.forbidden(&at, "may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for (name, _) in item.entries(map) {
            names.insert(name);
            let at = at.key(name);
            if is_limit_only(name) {
                let detail = format!(
                    "{name} may only be specified in pod and container limits, not in a LimitRange"
                );
                errors.forbidden(&at, detail);
                continue;
            }
            if old.is_some_and(|old| MAPS.iter().any(|map| old.at(map).has(name))) {
                continue;
            }
            if matches!(kind, "Pod" | "Container") {
                resources::validate_container_name(name, &at, errors);
            } else {
                resources::validate_name(name, &at, errors);
            }
        }
    }
    let storage = |map: &str| item.at(map).has("storage");
    if kind == "PersistentVolumeClaim" && !storage("min") && !storage("max") {
        let detail =
            "either minimum or maximum storage value is required, but neither was provided";
        errors.required(&path.child("limits"), detail);
    }
    for name in names {
        validate_order(item, name, path, errors);
        validate_ratio(item, name, path, errors);
        let defaults = defaults_of(item, name);
        if kind != "Pod"
            && !resources::may_overcommit(name)
            && let Some((limit, request)) = defaults
            && limit != request
            && old.and_then(|old| defaults_of(old, name)) != defaults
        {
            let at = path.child("defaultRequest");
            let detail = format!(
                "default value {limit} must equal to defaultRequest value {request} in {name}"
            );
            errors.invalid(&at.key(name), request.to_string(), detail);
        }
    }
}

/// The default limit and the default request of a LimitRange item for the resource `name`, if the item has both.
fn defaults_of(item: &Value, name: &str) -> Option<(Quantity, Quantity)> {
    let of = |map: &str| Quantity::from_json(item.at(map).opt(name)?).ok();
    of("default").zip(of("defaultRequest"))
}

/// Checks that a LimitRange item's values for the resource `name` ascend in this order: `min`, `defaultRequest`,
/// `default`, `max`.
fn validate_order(item: &Value, name: &str, path: &Path<'_>, errors: &mut Errors) {
    let of = |map: &str| Quantity::from_json(item.at(map).at(name)).ok();
    let min = of("min");
    let max = of("max");
    let plain = item.text("type") != "Pod";
    let default = of("default").filter(|_| plain);
    let request = of("defaultRequest").filter(|_| plain);
    let mut order = |low: (Option<Quantity>, &str),
                     high: (Option<Quantity>, &str),
                     map: &str,
                     shown: Option<Quantity>| {
        if let (Some(low_quantity), Some(high_amount), Some(shown)) = (low.0, high.0, shown)
            && low_quantity > high_amount
        {
            let detail = format!(
                "{} {low_quantity} is greater than {} {high_amount}",
                low.1, high.1
            );
            let at = path.child(map);
            errors.invalid(&at.key(name), shown.to_string(), detail);
        }
    };
    order((min, "min value"), (max, "max value"), "min", min);
    order(
        (min, "min value"),
        (request, "default request value"),
        "defaultRequest",
        request,
    );
    order(
        (request, "default request value"),
        (max, "max value"),
        "defaultRequest",
        request,
    );
    order(
        (request, "default request value"),
        (default, "default limit value"),
        "defaultRequest",
        request,
    );
    order(
        (min, "min value"),
        (default, "default value"),
        "default",
        min,
    );
    order(
        (default, "default value"),
        (max, "max value"),
        "default",
        max,
    );
}

/// Checks that a LimitRange item's `maxLimitRequestRatio` for the resource `name` is at least 1, and at most `max`
/// divided by `min`.
fn validate_ratio(item: &Value, name: &str, path: &Path<'_>, errors: &mut Errors) {
    let of = |map: &str| Quantity::from_json(item.at(map).at(name)).ok();
    let Some(ratio) = of("maxLimitRequestRatio") else {
        return;
    };
    let at = path.child("maxLimitRequestRatio");
    let at = at.key(name);
    if ratio < Quantity::new(1, Format::DecimalSi) {
        errors.invalid(
            &at,
            ratio.to_string(),
            format!("ratio {ratio} is less than 1"),
        );
    }
    if let (Some(min), Some(max)) = (of("min"), of("max")) {
        // Dividing thousandths keeps the result exact where it can be: 0.3 / 0.1 is below 3 in floating point.
        let highest = (max.as_f64() * 1000.0).round() / (min.as_f64() * 1000.0).round();
        if (ratio.as_f64() * 1000.0).round() / 1000.0 > highest {
            let detail = format!("ratio {ratio} is greater than max/min = {highest:.6}");
            errors.invalid(&at, ratio.to_string(), detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, update};

    fn range(item: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "b"}, "spec": {"limits": [item]}})
    }

    #[test]
    fn defaults_come_from_the_bounds() {
        let mut object = range(
            json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}, "default": {"memory": "5Mi"}}),
        );
        LimitRange.default(&mut object);
        let item = &object["spec"]["limits"][0];
        assert_eq!(item["default"], json!({"memory": "5Mi", "cpu": "2"}));
        assert_eq!(item["defaultRequest"], json!({"memory": "5Mi", "cpu": "2"}));
        let mut pod = range(json!({"type": "Pod", "max": {"cpu": "2"}}));
        LimitRange.default(&mut pod);
        assert_eq!(pod["spec"]["limits"][0].get("default"), None);
    }

    #[test]
    fn what_only_release_0_2_accepted_is_refused_unless_it_is_stored() {
        let cases = [
            (
                json!({"type": "Pod", "max": {"storage": "1"}}),
                "must be a standard resource for containers",
            ),
            (
                json!({"type": "Pod", "max": {"requests.example.com/a": "1"}}),
                "extended resource name standard",
            ),
            (
                json!({"type": "Container", "default": {"example.com/a": "2"}, "defaultRequest": {"example.com/a": "1"}}),
                "default value 2 must equal to defaultRequest value 1 in example.com/a",
            ),
        ];
        for (item, expected) in cases {
            let old = range(item);
            let found = create(&LimitRange, old.clone()).concat();
            assert!(found.ends_with(expected), "{found}");
            assert_eq!(update(&LimitRange, old.clone(), old), [""; 0]);
        }
    }

    #[test]
    fn a_ratio_may_equal_max_divided_by_min() {
        let item = json!({"type": "Pod", "min": {"cpu": "100m"}, "max": {"cpu": "300m"}, "maxLimitRequestRatio": {"cpu": "3"}});
        assert_eq!(create(&LimitRange, range(item)), [""; 0]);
    }

    #[test]
    fn invalid_fields_are_reported() {
        let none: Vec<String> = vec![];
        let good = json!({"type": "Container", "min": {"cpu": "50m"}, "max": {"cpu": "1"}, "maxLimitRequestRatio": {"cpu": "4"}});
        assert_eq!(create(&LimitRange, range(good)), none);
        let cases = [
            (
                json!({"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}, "default": {"cpu": "2"}, "defaultRequest": {"cpu": "2"}}),
                "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
            ),
            (
                json!({"type": "Pod", "default": {"cpu": "1"}}),
                "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'",
            ),
            (
                json!({"type": "Pod", "max": {"swap": "1Gi"}}),
                "spec.limits[0].max[swap]: Forbidden: swap may only be specified in pod and container limits, not in a LimitRange",
            ),
            (
                json!({"type": "PersistentVolumeClaim"}),
                "spec.limits[0].limits: Required value: either minimum or maximum storage value is required, but neither was provided",
            ),
            (
                json!({"type": "Pod", "maxLimitRequestRatio": {"cpu": "500m"}}),
                "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"500m\": ratio 500m is less than 1",
            ),
        ];
        for (item, expected) in cases {
            let found = create(&LimitRange, range(item));
            assert_eq!(
                found.first().map(String::as_str),
                Some(expected),
                "{found:?}"
            );
        }
    }
}
