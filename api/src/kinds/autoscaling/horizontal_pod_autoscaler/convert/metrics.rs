//! Tables that map the metric specs and statuses of v1 to v2. Invariant: each table is in v1's serialization order.

use corten_json::{Value, json};

use crate::json::{Get, object_at, set};

/// A field of a metric source: its v1 name, its v2 path, and its v1 value when absent.
type Field = (&'static str, &'static [&'static str], Absent);

/// The v1 value of a field that is absent in v2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Absent {
    /// No field.
    Omitted,
    /// An empty string.
    Text,
    /// A zero quantity.
    Zero,
    /// A zero quantity, which converts back to absent if the named field is set. Upstream keeps the zero and then
    /// rejects v1 updates of such an object.
    ZeroUnless(&'static str),
    /// A reference to an object.
    Reference,
}

use Absent::{Omitted, Reference, Text, Zero, ZeroUnless};

/// The sources of metrics, or of their statuses, by key.
pub(super) type Table = &'static [(&'static str, &'static [Field])];

/// The fields of metric specs.
pub(super) const METRICS: Table = &[
    (
        "object",
        &[
            ("target", &["describedObject"], Reference),
            ("metricName", &["metric", "name"], Text),
            (
                "targetValue",
                &["target", "value"],
                ZeroUnless("averageValue"),
            ),
            ("selector", &["metric", "selector"], Omitted),
            ("averageValue", &["target", "averageValue"], Omitted),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"], Text),
            ("targetAverageValue", &["target", "averageValue"], Zero),
            ("selector", &["metric", "selector"], Omitted),
        ],
    ),
    (
        "resource",
        &[
            ("name", &["name"], Text),
            (
                "targetAverageUtilization",
                &["target", "averageUtilization"],
                Omitted,
            ),
            ("targetAverageValue", &["target", "averageValue"], Omitted),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"], Text),
            (
                "targetAverageUtilization",
                &["target", "averageUtilization"],
                Omitted,
            ),
            ("targetAverageValue", &["target", "averageValue"], Omitted),
            ("container", &["container"], Text),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"], Text),
            ("metricSelector", &["metric", "selector"], Omitted),
            ("targetValue", &["target", "value"], Omitted),
            ("targetAverageValue", &["target", "averageValue"], Omitted),
        ],
    ),
];

/// The fields of metric statuses.
pub(super) const STATUSES: Table = &[
    (
        "object",
        &[
            ("target", &["describedObject"], Reference),
            ("metricName", &["metric", "name"], Text),
            (
                "currentValue",
                &["current", "value"],
                ZeroUnless("averageValue"),
            ),
            ("selector", &["metric", "selector"], Omitted),
            ("averageValue", &["current", "averageValue"], Omitted),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"], Text),
            ("currentAverageValue", &["current", "averageValue"], Zero),
            ("selector", &["metric", "selector"], Omitted),
        ],
    ),
    (
        "resource",
        &[
            ("name", &["name"], Text),
            (
                "currentAverageUtilization",
                &["current", "averageUtilization"],
                Omitted,
            ),
            ("currentAverageValue", &["current", "averageValue"], Zero),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"], Text),
            (
                "currentAverageUtilization",
                &["current", "averageUtilization"],
                Omitted,
            ),
            ("currentAverageValue", &["current", "averageValue"], Zero),
            ("container", &["container"], Text),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"], Text),
            ("metricSelector", &["metric", "selector"], Omitted),
            (
                "currentValue",
                &["current", "value"],
                ZeroUnless("currentAverageValue"),
            ),
            ("currentAverageValue", &["current", "averageValue"], Omitted),
        ],
    ),
];

/// One metric or status in the older form.
pub(super) fn into_v1(table: Table, metric: &Value) -> Value {
    let mut older = json!({"type": metric.text("type")});
    for (key, fields) in table {
        let Some(source) = metric.opt(key) else {
            continue;
        };
        let mut out = json!({});
        for (name, path, absent) in *fields {
            let value = path.iter().fold(source, |value, key| value.at(key));
            match (absent, value) {
                (Reference, value) => set(&mut out, name, reference(value)),
                (Omitted, Value::Null) => {}
                (Text, Value::Null) => set(&mut out, name, ""),
                (Zero | ZeroUnless(_), Value::Null) => set(&mut out, name, "0"),
                (_, value) => set(&mut out, name, value.clone()),
            }
        }
        set(&mut older, key, out);
    }
    older
}

/// One metric or status in the newer form. What is not an object is left for the schema to reject.
pub(super) fn from_v1(table: Table, older: &Value) -> Value {
    let kind = older.opt("type").cloned();
    let mut metric = json!({"type": kind.unwrap_or_else(|| "".into())});
    for (key, fields) in table {
        let Some(source) = older.opt(key) else {
            continue;
        };
        if !source.is_object() {
            set(&mut metric, key, source.clone());
            continue;
        }
        let mut out = json!({});
        for (name, path, absent) in *fields {
            let value = match (absent, source.opt(name)) {
                (ZeroUnless(other), None | Some(Value::String(_)))
                    if is_zero(source.at(name)) && source.has(other) =>
                {
                    continue;
                }
                (_, Some(value)) => value.clone(),
                (Zero | ZeroUnless(_), None) => "0".into(),
                (Text, None) => "".into(),
                (Reference, None) => json!({}),
                (Omitted, None) => continue,
            };
            put(&mut out, path, value);
        }
        if let Some(kind) = target_type(key, source).filter(|_| is_wanted(fields)) {
            put(&mut out, &["target", "type"], kind.into());
        }
        set(&mut metric, key, out);
    }
    metric
}

fn is_zero(quantity: &Value) -> bool {
    matches!(quantity.as_str(), None | Some("0"))
}

/// Whether the fields belong to a target, which unlike a current value has a type.
fn is_wanted(fields: &[Field]) -> bool {
    fields
        .iter()
        .any(|(_, path, _)| path.first() == Some(&"target"))
}

/// Infers a target's type, which v1 implies by the fields that are set.
fn target_type(key: &str, source: &Value) -> Option<&'static str> {
    Some(match key {
        "object" if !source.has("averageValue") => "Value",
        "external" if source.has("targetValue") => "Value",
        "resource" | "containerResource" if source.has("targetAverageUtilization") => "Utilization",
        "object" | "pods" | "external" | "resource" | "containerResource" => "AverageValue",
        _ => return None,
    })
}

fn put(object: &mut Value, path: &[&str], value: Value) {
    match path {
        [] => {}
        [key] => set(object, key, value),
        [key, rest @ ..] => {
            if let Some(inner) = object_at(object, key) {
                put(inner, rest, value);
            }
        }
    }
}

fn reference(object: &Value) -> Value {
    let mut out = json!({"kind": object.text("kind"), "name": object.text("name")});
    if !object.is_empty_at("apiVersion") {
        set(&mut out, "apiVersion", object.text("apiVersion"));
    }
    out
}
