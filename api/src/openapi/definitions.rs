//! The schema definitions of the OpenAPI documents: each API type as a JSON schema, with upstream's extensions for list
//! and map merging. Invariant: a definition references only the definitions that `referred` returns for its fields.

use corten_json::{Map, Value, json};

use super::descriptions::Descriptions;
use super::{Dialect, enums};
use crate::kinds;
use crate::meta::GroupVersionKind;
use crate::schema::{self, Field, ListKind, META_V1, Shape, Type};

const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";
const MICRO_TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime";
const FIELDS_V1: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.FieldsV1";
const RAW: &str = "io.k8s.apimachinery.pkg.runtime.RawExtension";
const JSON: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON";
const SCHEMA_OR_ARRAY: &str =
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrArray";
const SCHEMA_OR_BOOL: &str =
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrBool";
const SCHEMA_OR_STRINGS: &str =
    "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrStringArray";
/// The name of the OpenAPI definition for the body of a PATCH request.
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// The name of the OpenAPI definition that a field of this shape refers to. `None` if the field holds only plain
/// scalars.
pub(super) fn referred(shape: &Shape) -> Option<&'static str> {
    let name = match shape {
        Shape::Bool
        | Shape::Int32
        | Shape::Int64
        | Shape::Double
        | Shape::String
        | Shape::Bytes => return None,
        Shape::Quantity => QUANTITY,
        Shape::IntOrString => INT_OR_STRING,
        Shape::Time => TIME,
        Shape::MicroTime => MICRO_TIME,
        Shape::Raw => RAW,
        Shape::FieldsV1 => FIELDS_V1,
        Shape::Json => JSON,
        Shape::SchemaOrArray => SCHEMA_OR_ARRAY,
        Shape::SchemaOrBool => SCHEMA_OR_BOOL,
        Shape::SchemaOrStrings => SCHEMA_OR_STRINGS,
        Shape::Object(id) => id.get().name,
        Shape::List(item) | Shape::Map(item) => return referred(item),
    };
    Some(name)
}

pub(super) fn define(dialect: Dialect, name: &str, descriptions: &Descriptions) -> Value {
    let mut out = match schema::by_name(name) {
        Some(ty) => define_type(dialect, ty, descriptions),
        None => define_scalar(dialect, name),
    };
    if let Some(description) = descriptions.of_type(name) {
        out.insert("description", Value::from(description));
    }
    Value::Object(out)
}

fn define_scalar(dialect: Dialect, name: &str) -> Map {
    let v3 = dialect == Dialect::V3;
    let value = match name {
        QUANTITY if v3 => json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
        QUANTITY => json!({"type": "string"}),
        INT_OR_STRING if v3 => {
            json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]})
        }
        INT_OR_STRING => json!({"format": "int-or-string", "type": "string"}),
        TIME | MICRO_TIME => json!({"format": "date-time", "type": "string"}),
        JSON | SCHEMA_OR_ARRAY | SCHEMA_OR_BOOL | SCHEMA_OR_STRINGS => json!({}),
        _ => json!({"type": "object"}),
    };
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

fn define_type(dialect: Dialect, ty: &Type, descriptions: &Descriptions) -> Map {
    let mut out = Map::new();
    out.insert("type", json!("object"));
    let required: Vec<&str> = ty
        .fields()
        .iter()
        .filter(|field| field.required)
        .map(|field| field.name)
        .collect();
    if !required.is_empty() {
        out.insert("required", json!(required));
    }
    let property = |field: &Field| {
        let description = descriptions
            .of_field(ty.name, field.name)
            .or_else(|| own_description(field.name));
        (
            field.name.to_owned(),
            define_field(dialect, ty, field, description),
        )
    };
    let properties: Map = ty.fields().iter().map(property).collect();
    if !properties.is_empty() {
        out.insert("properties", Value::Object(properties));
    }
    if ty.atomic {
        out.insert("x-kubernetes-map-type", json!("atomic"));
    }
    let kinds = kinds_of(ty);
    if !kinds.is_empty() {
        out.insert("x-kubernetes-group-version-kind", Value::Array(kinds));
    }
    out
}

/// Corten's own OpenAPI descriptions of the fields that all kinds or all lists have. They are used where no description
/// was extracted from upstream.
fn own_description(field: &str) -> Option<String> {
    let text = match field {
        "apiVersion" => "The group and version of this representation of the object.",
        "kind" => "What the object is.",
        "metadata" => "Metadata of the list.",
        "items" => "The objects of the list.",
        _ => return None,
    };
    Some(text.to_owned())
}

pub(super) fn kind_json(gvk: &GroupVersionKind) -> Value {
    json!({"group": gvk.group, "kind": gvk.kind, "version": gvk.version})
}

/// The entries of `x-kubernetes-group-version-kind` in a type's OpenAPI definition. `DeleteOptions` and `WatchEvent`
/// belong to every API group and version.
fn kinds_of(ty: &Type) -> Vec<Value> {
    if ![
        format!("{META_V1}.DeleteOptions"),
        format!("{META_V1}.WatchEvent"),
    ]
    .contains(&ty.name.to_owned())
    {
        return ty.gvk.iter().map(kind_json).collect();
    }
    let versions = |group: kinds::Group| {
        group
            .versions
            .into_iter()
            .map(move |version| (group.name, version))
    };
    let all = kinds::registry().groups().into_iter().flat_map(versions);
    all.map(|(group, version)| kind_json(&GroupVersionKind::new(group, version, ty.go_name())))
        .collect()
}

fn define_field(dialect: Dialect, ty: &Type, field: &Field, description: Option<String>) -> Value {
    let mut out = shape(dialect, &field.shape);
    if let Some(description) = description {
        out.insert("description", Value::from(description));
    }
    let default = match field.default {
        Some(text) => serde_json::from_str(text).ok(),
        None if field.has_zero() => zero(&field.shape),
        None => None,
    };
    // Only OpenAPI v3 shows defaults. In v3 a `$ref` may have no sibling keywords, so it is wrapped in `allOf`.
    if dialect == Dialect::V3 {
        out.extend(default.map(|default| ("default".to_owned(), default)));
        wrap_reference(&mut out);
    }
    if let Some(values) = enums::of_field(ty.name, field.name) {
        // For a list or map field, the enum constrains the items or values and not the field itself.
        let holder = ["items", "additionalProperties"]
            .into_iter()
            .find(|part| out.contains_key(part));
        match holder.and_then(|part| out.get_mut(part)) {
            Some(part) => part["enum"] = json!(values),
            None => drop(out.insert("enum", json!(values))),
        }
    }
    extensions(field, &mut out);
    Value::Object(out)
}

/// Go's zero value for a field of this shape, as JSON. `None` for other shapes, such as types with custom marshalling.
fn zero(shape: &Shape) -> Option<Value> {
    match shape {
        Shape::String => Some(json!("")),
        Shape::Int32 | Shape::Int64 => Some(json!(0)),
        Shape::Bool => Some(json!(false)),
        Shape::Object(_) => Some(json!({})),
        _ => None,
    }
}

fn wrap_reference(out: &mut Map) {
    if let Some(reference) = out.remove("$ref") {
        out.insert("allOf", json!([{"$ref": reference}]));
    }
}

fn extensions(field: &Field, out: &mut Map) {
    let list_type = match &field.list {
        ListKind::Unset => None,
        ListKind::Atomic => Some("atomic"),
        ListKind::Set => Some("set"),
        ListKind::Map(keys) => {
            out.insert("x-kubernetes-list-map-keys", json!(keys));
            Some("map")
        }
    };
    if let Some(list_type) = list_type {
        out.insert("x-kubernetes-list-type", json!(list_type));
    }
    let map_type = match (field.atomic, field.granular) {
        (true, _) => Some("atomic"),
        (_, true) => Some("granular"),
        _ => None,
    };
    if let Some(map_type) = map_type {
        out.insert("x-kubernetes-map-type", json!(map_type));
    }
    if let Some(key) = field.merge_key {
        out.insert("x-kubernetes-patch-merge-key", json!(key));
    }
    let strategy = field.strategy;
    let words = [
        (strategy.merge, "merge"),
        (strategy.replace, "replace"),
        (strategy.retain_keys, "retainKeys"),
    ];
    let words: Vec<&str> = words
        .iter()
        .filter(|(set, _)| *set)
        .map(|(_, word)| *word)
        .collect();
    if !words.is_empty() {
        out.insert("x-kubernetes-patch-strategy", json!(words.join(",")));
    }
}

fn shape(dialect: Dialect, shape: &Shape) -> Map {
    let value = match shape {
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Int32 => json!({"type": "integer", "format": "int32"}),
        Shape::Int64 => json!({"type": "integer", "format": "int64"}),
        Shape::Double => json!({"type": "number", "format": "double"}),
        Shape::String => json!({"type": "string"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::List(item) => json!({"type": "array", "items": self::shape(dialect, item)}),
        Shape::Map(item) => {
            json!({"type": "object", "additionalProperties": self::shape(dialect, item)})
        }
        other => match referred(other) {
            Some(name) => json!({"$ref": dialect.reference(name)}),
            None => json!({}),
        },
    };
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}
