//! The schema of the built-in API types: which fields they have, of which shape, and how their lists and maps merge.
//!
//! The facts come from `generated/schema.tsv`, which `xtask codegen` derives from upstream's OpenAPI document and Go
//! modules. The schema does not validate values. `decode` checks their types, and the kinds do the rest. Invariant: the
//! list of types, and the fields of each type, are read once, on first use, and never change.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use corten_json::Value;

use crate::meta::GroupVersionKind;

mod equality;
mod go_form;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use equality::{FieldName, same_field};
pub(crate) use go_form::add_nulls;
pub use go_form::{Form, from_go_form, normalize, to_go_form};

/// The prefix of the schema names of the `meta/v1` types, such as `ObjectMeta`, which all API groups share.
pub const META_V1: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
/// The schema name of the type `PodTemplateSpec`.
pub const POD_TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

/// A struct type in the schema of the built-in API, with its named fields.
#[derive(Debug)]
pub struct Type {
    /// The type's name in OpenAPI, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub name: &'static str,
    /// The API group, version and kind of a top-level type. `None` for a type that only occurs inside other objects.
    pub gvk: Option<GroupVersionKind>,
    /// Whether server-side apply treats a value of this type as atomic, so that it is owned and replaced as a whole.
    pub atomic: bool,
    /// This type's index in the list of all schema types, [`types`].
    pub(crate) index: usize,
    /// The lines of the generated table that describe the type's fields.
    field_lines: &'static str,
    /// The type's fields, sorted by name. They are parsed on first use, because a process needs few of the types.
    fields: OnceLock<Vec<Field>>,
}

/// A field of a struct type in the schema of the built-in API.
#[derive(Debug)]
pub struct Field {
    /// The field's name in JSON.
    pub name: &'static str,
    /// The type of the value that the field holds.
    pub shape: Shape,
    /// The field's number in protobuf. 0 if the protobuf message lacks the field, as with `apiVersion` and `kind`,
    /// which are encoded in the envelope.
    pub tag: u32,
    /// The embedded Go structs that contain the field, outermost first. Each is a nested message in protobuf, and is
    /// given by its field number and Go name.
    pub inlined: Vec<(u32, &'static str)>,
    /// Whether the schema lists the field as required.
    pub required: bool,
    /// Whether Go serializes the field even if it is zero or empty, because it lacks `omitempty`.
    pub always_written: bool,
    /// Whether the field is a pointer in Go, so that its zero value differs from its absence.
    pub pointer: bool,
    /// How the field merges in server-side apply, if it is a list.
    pub list: ListKind,
    /// Whether server-side apply treats this map or struct field as atomic, so that it is owned and replaced as a
    /// whole.
    pub atomic: bool,
    /// Whether server-side apply tracks this struct field's contents field by field, although its type is atomic.
    pub granular: bool,
    /// How strategic merge patches treat the field.
    pub strategy: Strategy,
    /// The key that identifies the items of this list field in strategic merge patches.
    pub merge_key: Option<&'static str>,
    /// The field's default value, as JSON text.
    pub default: Option<&'static str>,
}

/// How a list merges in server-side apply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ListKind {
    /// The schema gives no list type, so server-side apply treats the list as atomic.
    #[default]
    Unset,
    /// The list is owned and replaced as a whole.
    Atomic,
    /// The list is a set: its items are unique values, which are owned separately.
    Set,
    /// The list is associative: its items are identified by these key fields, and are owned separately.
    Map(Vec<&'static str>),
}

/// How strategic merge patches treat a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Strategy {
    /// Whether a strategic merge patch merges the list item by item, instead of replacing it.
    pub merge: bool,
    /// Whether a strategic merge patch replaces the map, instead of merging it.
    pub replace: bool,
    /// Whether a strategic merge patch may use `$retainKeys` to name the keys that stay.
    pub retain_keys: bool,
}

/// A reference to a struct type in the schema of the built-in API, by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TypeId(u16);

/// The type of the value that a field of a built-in API type holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    /// A boolean.
    Bool,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A floating point number.
    Double,
    /// A string.
    String,
    /// Bytes, base64 in JSON.
    Bytes,
    /// A resource quantity, such as `500m` or `1Gi`. See the `quantity` module.
    Quantity,
    /// An integer or a string, such as a port name or a percentage.
    IntOrString,
    /// A `metav1.Time`, which has a precision of seconds.
    Time,
    /// A `metav1.MicroTime`, which has a precision of microseconds.
    MicroTime,
    /// A `RawExtension`: any object or value, kept as the client sent it.
    Raw,
    /// A set of fields in managedFields.
    FieldsV1,
    /// Any JSON value, in the schemas of custom resources.
    Json,
    /// In a CRD's schema, either one JSON schema or a list of JSON schemas.
    SchemaOrArray,
    /// In a CRD's schema, either a JSON schema or a boolean.
    SchemaOrBool,
    /// In a CRD's schema, either a JSON schema or a list of strings.
    SchemaOrStrings,
    /// A struct of the given schema type.
    Object(TypeId),
    /// A list whose items have the given shape.
    List(Box<Shape>),
    /// A map from strings to values of the given shape.
    Map(Box<Shape>),
}

struct Graph {
    types: Vec<Type>,
    by_name: HashMap<&'static str, TypeId>,
    by_gvk: HashMap<GroupVersionKind, TypeId>,
}

static GRAPH: LazyLock<Graph> = LazyLock::new(|| {
    let types = table::read(include_str!("generated/schema.tsv"));
    let ids = || {
        (0..types.len()).map(|id| TypeId(u16::try_from(id).expect("there are a few hundred types")))
    };
    let by_name = types.iter().map(|ty| ty.name).zip(ids()).collect();
    let by_gvk = types
        .iter()
        .zip(ids())
        .filter_map(|(ty, id)| Some((ty.gvk.clone()?, id)))
        .collect();
    Graph {
        types,
        by_name,
        by_gvk,
    }
});

/// The schema type of a built-in kind. `None` if the schema has no such kind.
pub fn lookup(gvk: &GroupVersionKind) -> Option<&'static Type> {
    if let Some(id) = GRAPH.by_gvk.get(gvk) {
        return Some(id.get());
    }
    // `DeleteOptions` and `WatchEvent` belong to every API group.
    let shared = ["DeleteOptions", "WatchEvent"].contains(&gvk.kind.as_ref());
    if shared {
        by_name(&format!("{META_V1}.{}", gvk.kind))
    } else {
        None
    }
}

/// Looks up a schema type by its OpenAPI name, such as `io.k8s.api.core.v1.PodSpec`.
pub fn by_name(name: &str) -> Option<&'static Type> {
    GRAPH.by_name.get(name).map(|id| id.get())
}

/// The schema type of an object's `metadata`, which is `ObjectMeta`.
pub(crate) fn object_meta() -> &'static Type {
    by_name("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").expect("the generated table has it")
}

/// The schema type `JSONSchemaProps`, which is the object alternative of a union such as `JSONSchemaPropsOrBool`.
pub(crate) fn json_schema() -> &'static Type {
    let name = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    by_name(name).expect("the generated table has it")
}

/// All struct types in the schema of the built-in API, sorted by name.
pub fn types() -> &'static [Type] {
    &GRAPH.types
}

impl TypeId {
    /// The schema type that this ID refers to.
    pub fn get(self) -> &'static Type {
        &GRAPH.types[usize::from(self.0)]
    }
}

impl Type {
    /// The field called `name` in JSON.
    pub fn field(&self, name: &str) -> Option<&Field> {
        // A linear search is faster here than a binary search, because most comparisons of field names stop as soon as
        // the lengths differ.
        self.fields().iter().find(|field| field.name == name)
    }

    /// The fields, sorted by name.
    pub fn fields(&self) -> &[Field] {
        self.fields
            .get_or_init(|| table::read_fields(self.field_lines, &GRAPH.by_name))
    }

    /// Whether an empty list in `field` must be kept instead of being dropped like an absent list.
    ///
    /// This is so for a HorizontalPodAutoscaler's scaling `policies`, which are defaulted only when absent. It is also
    /// so for lists that were once required, because clients that were generated then fail if they are absent.
    /// The lists of a device attribute are kept so that validation can refuse an empty one.
    pub(crate) fn keeps_empty(&self, field: &Field) -> bool {
        matches!(
            (self.name, field.name),
            ("io.k8s.api.autoscaling.v2.HPAScalingRules", "policies")
                | ("io.k8s.api.batch.v1.PodFailurePolicy", "rules")
                | ("io.k8s.api.discovery.v1.EndpointSlice", "endpoints")
                | (
                    "io.k8s.api.resource.v1.DeviceAttribute",
                    "bools" | "ints" | "strings" | "versions"
                )
                | ("io.k8s.api.storage.v1.CSINodeSpec", "drivers")
        )
    }

    /// Removes the fields that the type does not have, at any depth. Values are not checked.
    pub fn prune(&self, object: &mut Value) {
        // Borrow the JSON object mutably only if it has unknown fields. The object is copy-on-write, so a mutable
        // borrow would stop it from sharing memory with its copies.
        if !self.knows(object)
            && let Some(fields) = object.as_object_mut()
        {
            fields.retain(|name, value| {
                let field = self.field(name);
                field.inspect(|field| field.shape.prune(value)).is_some()
            });
        }
    }

    fn knows(&self, object: &Value) -> bool {
        let mut fields = object.as_object().into_iter().flatten();
        fields.all(|(name, value)| {
            self.field(name)
                .is_some_and(|field| field.shape.knows(value))
        })
    }

    /// The type's name without its package, which is the name of the Go struct, such as `DeploymentSpec`.
    pub fn go_name(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// The type's name with its Go package, as Go prints it in errors, such as `v1.DeploymentSpec`.
    pub fn go_type(&self) -> &'static str {
        let end = self.name.rfind('.').unwrap_or(0);
        let start = self.name[..end].rfind('.').map_or(0, |at| at + 1);
        &self.name[start..]
    }
}

impl Field {
    /// Whether the field is a struct that is not a pointer in Go. Such a struct exists even if the client omits it, so
    /// its presence has no meaning.
    pub fn is_struct_by_value(&self) -> bool {
        matches!(self.shape, Shape::Object(_)) && !self.pointer
    }

    /// Whether the field is a pointer to a boolean that upstream defaults to false, so that absent and false mean the
    /// same.
    fn defaults_to_false(&self) -> bool {
        self.pointer && self.default == Some("false")
    }

    /// Whether the field's zero value means something different from its absence.
    fn has_distinct_zero(&self) -> bool {
        self.pointer && !self.defaults_to_false()
    }

    /// Whether Go serializes a zero value for the field if the client omits it.
    pub fn has_zero(&self) -> bool {
        self.is_struct_by_value() || (self.always_written && !self.pointer)
    }
}

impl Shape {
    /// Go's zero value for this shape, as JSON. `None` unless that zero value is a boolean, a number or a string.
    pub(crate) fn scalar_zero(&self) -> Option<Value> {
        match self {
            Shape::Bool => Some(Value::Bool(false)),
            Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => {
                Some(Value::from(0))
            }
            Shape::String | Shape::Bytes => Some(Value::from("")),
            Shape::Quantity => Some(Value::from("0")),
            _ => None,
        }
    }

    fn knows(&self, value: &Value) -> bool {
        match (self, value) {
            (Shape::Object(id), value) => id.get().knows(value),
            (Shape::List(item), Value::Array(items)) => items.iter().all(|it| item.knows(it)),
            (Shape::Map(item), Value::Object(map)) => map.values().all(|it| item.knows(it)),
            _ => true,
        }
    }

    fn prune(&self, value: &mut Value) {
        match (self, value) {
            (Shape::Object(id), value) => id.get().prune(value),
            (Shape::List(item), Value::Array(items)) => {
                items.iter_mut().for_each(|value| item.prune(value))
            }
            (Shape::Map(item), Value::Object(map)) => {
                map.values_mut().for_each(|value| item.prune(value))
            }
            _ => {}
        }
    }

    /// The name of the Go type for this shape, as it appears in Go's decoding errors.
    pub fn go_type(&self) -> String {
        match self {
            Shape::Bool => "bool".to_owned(),
            Shape::Int32 | Shape::IntOrString => "int32".to_owned(),
            Shape::Int64 => "int64".to_owned(),
            Shape::Double => "float64".to_owned(),
            Shape::String | Shape::Time | Shape::MicroTime => "string".to_owned(),
            Shape::Bytes => "[]uint8".to_owned(),
            Shape::Quantity => "resource.Quantity".to_owned(),
            Shape::Raw => "runtime.RawExtension".to_owned(),
            Shape::FieldsV1 => "v1.FieldsV1".to_owned(),
            Shape::Json => "v1.JSON".to_owned(),
            Shape::SchemaOrArray => "v1.JSONSchemaPropsOrArray".to_owned(),
            Shape::SchemaOrBool => "v1.JSONSchemaPropsOrBool".to_owned(),
            Shape::SchemaOrStrings => "v1.JSONSchemaPropsOrStringArray".to_owned(),
            Shape::Object(id) => id.get().go_type().to_owned(),
            Shape::List(item) => format!("[]{}", item.go_type()),
            Shape::Map(item) => format!("map[string]{}", item.go_type()),
        }
    }

    /// The struct type that a field of this shape holds, directly or within lists and maps. `None` if it holds no
    /// structs.
    pub fn object(&self) -> Option<&'static Type> {
        match self {
            Shape::Object(id) => Some(id.get()),
            Shape::List(item) | Shape::Map(item) => item.object(),
            _ => None,
        }
    }
}
