//! PriorityClass: a named pod priority.

use corten_json::Value;
use jiff::Timestamp;

use crate::field::{Errors, Path};
use crate::json::{Get, default_to, remove};
use crate::strategy::descriptor::ALL_VERBS;
use crate::strategy::{Column, Generation, KindProperties, ResourceDescriptor, Strategy, duration};

/// `priorityclasses` of scheduling.k8s.io/v1.
pub static DESCRIPTOR: ResourceDescriptor = ResourceDescriptor {
    group: "scheduling.k8s.io",
    version: "v1",
    kind: "PriorityClass",
    list_kind: "PriorityClassList",
    resource: "priorityclasses",
    singular: "priorityclass",
    short_names: &["pc"],
    categories: &[],
    namespaced: false,
    storage_prefix: "priorityclasses",
    subresources: &[],
    verbs: ALL_VERBS,
    columns: &[
        Column::NAME,
        Column::integer("Value", "Priority of its pods; higher is more important."),
        Column::boolean("Global-Default", "Whether pods without a class get it."),
        Column::AGE,
        Column::text("PreemptionPolicy", "Whether its pods may displace others."),
    ],
    strategy: &PriorityClass,
};

/// The highest value that a user-defined PriorityClass may have.
pub const USER_PRIORITY_MAX: i64 = 1_000_000_000;
/// The PriorityClasses that exist in every cluster, each with its name and value. Their values may exceed
/// `USER_PRIORITY_MAX`.
pub const SYSTEM_CLASSES: &[(&str, i64)] = &[
    (
        crate::rules::keys::SYSTEM_NODE_CRITICAL,
        2 * USER_PRIORITY_MAX + 1000,
    ),
    ("system-cluster-critical", 2 * USER_PRIORITY_MAX),
];

struct PriorityClass;

static PROPERTIES: KindProperties = KindProperties {
    generation: Generation::First,
    ..KindProperties::CLUSTER
};

impl Strategy for PriorityClass {
    fn properties(&self) -> &KindProperties {
        &PROPERTIES
    }

    fn default(&self, object: &mut Value) {
        default_to(object, "preemptionPolicy", "PreemptLowerPriority");
        default_to(object, "value", 0);
        if !object.flag("globalDefault") {
            remove(object, "globalDefault");
        }
    }

    fn validate_new(&self, object: &Value, errors: &mut Errors) {
        let name = object.at("metadata").text("name");
        let value = object.int("value").unwrap_or(0);
        if name.starts_with("system-") {
            let known = SYSTEM_CLASSES
                .iter()
                .any(|(n, v)| *n == name && *v == value && !object.flag("globalDefault"));
            if !known {
                let detail = "priority class names with 'system-' prefix are reserved for system use only. error: \
                              only system classes of the server may use it";
                errors.forbidden(&Path::new("metadata.name"), detail);
            }
        } else if value > USER_PRIORITY_MAX {
            let detail =
                format!("maximum allowed value of a user defined priority is {USER_PRIORITY_MAX}");
            errors.forbidden(&Path::new("value"), detail);
        }
        let policy = object.text("preemptionPolicy");
        errors.one_of(
            &Path::new("preemptionPolicy"),
            policy,
            &["PreemptLowerPriority", "Never"],
        );
    }

    fn validate_change(&self, new: &Value, old: &Value, errors: &mut Errors) {
        let value = new.int("value").unwrap_or(0);
        if value != old.int("value").unwrap_or(0) {
            errors.invalid(&Path::new("value"), value, "field is immutable");
        }
        if new.text("preemptionPolicy") != old.text("preemptionPolicy") {
            errors.invalid(
                &Path::new("preemptionPolicy"),
                new.at("preemptionPolicy"),
                "field is immutable",
            );
        }
    }

    fn row(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let meta = object.at("metadata");
        let policy = match object.text("preemptionPolicy") {
            "" => "PreemptLowerPriority",
            policy => policy,
        };
        vec![
            meta.text("name").into(),
            object.int("value").unwrap_or(0).into(),
            object.flag("globalDefault").into(),
            duration::age(meta.at("creationTimestamp"), now).into(),
            policy.into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    use super::*;
    use crate::field::errors::testing::{create, update};

    fn class(name: &str, value: i64) -> Value {
        json!({"metadata": {"name": name}, "value": value})
    }

    #[test]
    fn values_are_bounded_and_system_names_reserved() {
        let none: Vec<String> = vec![];
        assert_eq!(create(&PriorityClass, class("a", 1)), none);
        assert_eq!(
            create(&PriorityClass, class("a", USER_PRIORITY_MAX + 1)),
            ["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"]
        );
        assert_eq!(create(&PriorityClass, class("system-mine", 1)).len(), 1);
        for &(name, value) in SYSTEM_CLASSES {
            assert_eq!(create(&PriorityClass, class(name, value)), none);
        }
    }

    #[test]
    fn the_value_is_immutable() {
        assert_eq!(
            update(&PriorityClass, class("a", 2), class("a", 1)),
            ["value: Invalid value: 2: field is immutable"]
        );
    }

    #[test]
    fn row() {
        let row = PriorityClass.row(&class("a", 7), Timestamp::UNIX_EPOCH);
        assert_eq!(
            row,
            [
                json!("a"),
                json!(7),
                json!(false),
                json!("<unknown>"),
                json!("PreemptLowerPriority")
            ]
        );
    }
}
