//! Pruning, defaulting, validation, columns and field ownership of custom objects.

use corten_json::{Value, json};

use super::json_path::JsonPath;
use super::version_priority;
use crate::field::{Errors, Path};
use crate::managed::{self, Managers, ObjectType, Operation, Writer};
use crate::structural::{Schema, formats, validate};

/// Parses a cell of a test table. The cells are written in YAML's flow style.
pub(crate) fn yaml(text: &str) -> Value {
    crate::decode::parse(text.as_bytes(), crate::decode::Encoding::Yaml).unwrap()
}

/// The rows of a table whose cells are separated by ` | `.
pub(crate) fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    table.trim().lines().map(|row| {
        row.trim()
            .split(" | ")
            .collect::<Vec<_>>()
            .try_into()
            .unwrap()
    })
}

fn first_error(schema: &str, value: &str, old: Option<&str>) -> String {
    let mut errors = Errors::new();
    validate::validate(
        &Schema::of(&yaml(schema)),
        &yaml(value),
        old.map(yaml).as_ref(),
        &Path::new("f"),
        &mut errors,
    );
    errors
        .finish()
        .first()
        .map_or("ok".to_owned(), ToString::to_string)
}

#[test]
fn unknown_fields_and_nulls_go_and_defaults_come() {
    let table = "
        {properties: {a: {}}} | {a: 1, b: 2, kind: K, metadata: {name: m}} | {a: 1, kind: K, metadata: {name: m}}
        {properties: {a: {}, b: {nullable: true}}} | {a: null, b: null} | {b: null}
        {properties: {a: {default: 1}, b: {default: 1, nullable: true}}} | {a: null, b: null} | {a: 1, b: null}
        {properties: {a: {default: {}, properties: {b: {default: 2}}}}} | {} | {a: {b: 2}}
        {properties: {a: {properties: {b: {default: 2}}}}} | {} | {}
        {properties: {a: {items: {default: 7}}}} | {a: [null, 1]} | {a: [7, 1]}
        {x-kubernetes-preserve-unknown-fields: true, properties: {a: {}}} | {a: {c: 1}, b: {c: null}} | {a: {}, b: {c: null}}
        {properties: {a: {x-kubernetes-embedded-resource: true}}} | {a: {kind: K, b: 1}} | {a: {kind: K}}";
    for [schema, given, expected] in rows(table) {
        let compiled = Schema::of_resource(&yaml(schema));
        let mut object = yaml(given);
        compiled.prune(&mut object);
        compiled.apply_defaults(&mut object);
        assert_eq!(object, yaml(expected), "{schema}");
    }
}

#[test]
fn values_are_validated_with_the_messages_that_clients_know() {
    let table = r#"
        {type: integer} | 1.5 | f: Invalid value: "number": f in body must be of type integer: "number"
        {x-kubernetes-int-or-string: true} | 5% | ok
        {maxLength: 2} | äö | ok
        {maxLength: 2} | abc | f: Too long: may not be more than 2 bytes
        {minLength: 1} | '' | f: Too short: must be at least 1 character
        {minLength: 3} | äö | f: Too short: must be at least 3 characters
        {minItems: 2} | [1] | f: Too few: 1: must have at least 2 items
        {minProperties: 1} | {} | f: Too few: 0: must have at least 1 item
        {minimum: 1, exclusiveMinimum: true} | 1 | f: Invalid value: 1: f in body should be greater than 1
        {multipleOf: 0.1} | 0.3 | ok
        {pattern: 'b+$'} | abb | ok
        {pattern: '^b'} | ab | f: Invalid value: "ab": f in body should match '^b'
        {enum: [a], nullable: true} | null | f: Unsupported value: null: supported values: "a"
        {required: [a]} | {} | f.a: Required value
        {x-kubernetes-list-type: set} | [1, 2, 1] | f[2]: Duplicate value: 1
        {not: {required: [a]}} | {a: 1} | <nil>: Invalid value: "": "f" must not validate the schema (not)
        {oneOf: [{required: [a]}, {required: [b]}]} | {b: 1} | ok
        {x-kubernetes-embedded-resource: true} | {apiVersion: v1} | f.kind: Required value
        {type: integer, format: int32, maximum: 4294967295} | 4200000000 | ok"#;
    for [schema, value, expected] in rows(table) {
        assert_eq!(first_error(schema, value, None), expected, "{schema}");
    }
}

#[test]
fn only_changed_parts_must_satisfy_a_stricter_schema() {
    let item = "{properties: {a: {maximum: 1}}}";
    let keyed =
        format!("{{x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {item}}}");
    for (schema, old, new, valid) in [
        (item, "{a: 5}", "{a: 5, b: 1}", true),
        (item, "{a: 5}", "{a: 6}", false),
        (&keyed, "[{k: 1, a: 5}]", "[{k: 2}, {k: 1, a: 5}]", true),
        (&keyed, "[{k: 1, a: 5}]", "[{k: 2, a: 5}]", false),
        (
            &format!("{{items: {item}}}"),
            "[{a: 5}]",
            "[{a: 5}, {}]",
            false,
        ),
        (
            &format!("{{allOf: [{item}]}}"),
            "{a: 5}",
            "{a: 5, b: 1}",
            false,
        ),
    ] {
        assert_eq!(
            first_error(schema, new, Some(old)) == "ok",
            valid,
            "{schema} {new}"
        );
    }
}

#[test]
fn formats_tell_valid_from_invalid() {
    let table = "
        cidr | fd00::/8 | 10.0.0.0/33
        date-time | 2026-02-28T10:00:00+01:00 | 2026-02-30T10:00:00Z
        duration | 1d | soon
        email | Bob <a@b.c> | a b@c
        hostname | a-b.example.com | -a.com
        ipv4 | 10.1.1.1 | 10.1.1
        isbn | 0-306-40615-2 | 0-306-40615-3
        k8s-short-name | a-b | a.b
        mac | 02:00:00:aa:bb:cc | 02:00:00
        uuid4 | 11111111-1111-4111-8111-111111111111 | 11111111-1111-1111-8111-111111111111";
    for [name, valid, invalid] in rows(table) {
        assert_eq!(
            [valid, invalid].map(formats::named(name).unwrap()),
            [true, false],
            "{name}"
        );
    }
}

#[test]
fn a_column_shows_the_first_value_of_its_path() {
    let object = yaml("{m: {a.b/c: 1}, l: [{t: A, v: 2}, {t: B, v: 3, w: 4}]}");
    let table = r#"
        .m.a\.b/c | 1
        .m['a\.b/c'] | 1
        .l[?(@.t == "B")].v | 3
        .l[?(@.v<3)].t | A
        .l[-1:].v | 3
        .l[*].w | 4
        ..w | 4
        .l[2].v | null"#;
    for [path, expected] in rows(table) {
        let found = JsonPath::parse(path).unwrap().first(&object).cloned();
        assert_eq!(found.unwrap_or_default(), yaml(expected), "{path}");
    }
}

#[test]
fn stable_and_newer_versions_are_preferred() {
    let order = [
        "v10", "v2", "v3beta1", "v1beta2", "v1beta1", "v9alpha1", "edge", "vx",
    ];
    assert!(order.is_sorted_by_key(|&name| version_priority(name)));
}

#[test]
fn apply_merges_by_the_list_and_map_types_of_the_schema() {
    let table = "
        {type: array, x-kubernetes-list-type: set} | [1] | [2] | [1, 2]
        {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], items: {}} | [{k: 1, a: 1}] | [{k: 1, b: 1}] | [{k: 1, a: 1, b: 1}]
        {x-kubernetes-preserve-unknown-fields: true} | {a: {b: 1}} | {a: {c: 1}} | {a: {b: 1, c: 1}}
        {type: array} | [1] | [2] | conflict
        {type: object, x-kubernetes-map-type: atomic} | {a: 1} | {b: 1} | conflict";
    for [field, first, second, expected] in rows(table) {
        let schema = Schema::of_resource(&json!({"properties": {"f": yaml(field)}}));
        let apply = |manager: &str, live: &Value, value, managers| {
            let manager = manager.to_owned();
            let api_version = "a.b/v1".to_owned();
            let writer = Writer {
                manager,
                api_version,
                operation: Operation::Apply,
                subresource: String::new(),
            };
            managed::apply(
                ObjectType::Custom(&schema),
                live,
                &json!({"f": yaml(value)}),
                managers,
                &writer,
                false,
                "",
            )
        };
        let live = apply("first", &json!({}), first, Managers::default()).unwrap();
        let merged = apply("second", &live.object, second, live.managers);
        assert_eq!(
            merged.map_or(json!("conflict"), |merged| merged.object["f"].clone()),
            yaml(expected),
            "{field}"
        );
    }
}
