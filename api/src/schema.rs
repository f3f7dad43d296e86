//! What fields the types of the API have, of which shape, and how lists and maps merge.
//!
//! The facts come from `generated/schema.tsv`, which `xtask codegen` derives from k8s-openapi and upstream's Go modules. It does not validate
//! values: `decode` does, and kinds do the rest. Invariant: the graph is built once, on first use, and never changes.

use std::collections::HashMap;
use std::sync::LazyLock;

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

/// The package of the types every group shares.
pub const META_V1: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
/// The name of the type of pod templates.
pub const POD_TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

/// A type with named fields.
#[derive(Debug)]
pub struct Type {
    /// The definition's name, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub name: &'static str,
    /// The kind, for top-level types.
    pub gvk: Option<GroupVersionKind>,
    /// Whether the whole value is owned and replaced as one.
    pub atomic: bool,
    /// The position in [`types`].
    pub(crate) index: usize,
    /// Sorted by name.
    fields: Vec<Field>,
}

/// A field of a type.
#[derive(Debug)]
pub struct Field {
    /// The name in JSON.
    pub name: &'static str,
    /// What it holds.
    pub shape: Shape,
    /// The tag in protobuf; 0 when the field is not there (apiVersion and kind travel in the envelope).
    pub tag: u32,
    /// The messages on the way to the field, outermost first, where Go embeds a struct: tag and Go name.
    pub inlined: Vec<(u32, &'static str)>,
    /// Whether it must be present.
    pub required: bool,
    /// Whether Go writes it even if it is zero or empty, as it lacks `omitempty`.
    pub always_written: bool,
    /// Whether it is a pointer in Go, so that zero differs from absent.
    pub pointer: bool,
    /// How the list merges in server-side apply.
    pub list: ListKind,
    /// Whether the map or struct is owned and replaced as one.
    pub atomic: bool,
    /// Whether it is owned field by field although its type says otherwise.
    pub granular: bool,
    /// How strategic merge patches treat it.
    pub strategy: Strategy,
    /// The key that identifies items in strategic merge patches.
    pub merge_key: Option<&'static str>,
    /// The default, as JSON text.
    pub default: Option<&'static str>,
}

/// How a list merges in server-side apply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ListKind {
    /// Unspecified, which means atomic.
    #[default]
    Unset,
    /// Replaced as one.
    Atomic,
    /// Items are unique values.
    Set,
    /// Items are identified by these fields.
    Map(Vec<&'static str>),
}

/// How strategic merge patches treat a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Strategy {
    /// Lists are merged item by item.
    pub merge: bool,
    /// Maps are replaced.
    pub replace: bool,
    /// Patches may name the keys that stay.
    pub retain_keys: bool,
}

/// A reference to a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TypeId(u16);

/// What a field holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    /// A boolean.
    Bool,
    /// A number of 32 bits.
    Int32,
    /// A number of 64 bits.
    Int64,
    /// A floating point number.
    Double,
    /// A string.
    String,
    /// Bytes, base64 in JSON.
    Bytes,
    /// See `quantity`.
    Quantity,
    /// An integer or a string, such as a port name or a percentage.
    IntOrString,
    /// A time in seconds.
    Time,
    /// A time in microseconds.
    MicroTime,
    /// Any object or value, kept as it came.
    Raw,
    /// A set of fields in managedFields.
    FieldsV1,
    /// Any JSON value, in the schemas of custom resources.
    Json,
    /// A schema or a list of schemas.
    SchemaOrArray,
    /// A schema or a boolean.
    SchemaOrBool,
    /// A schema or a list of strings.
    SchemaOrStrings,
    /// An object with named fields.
    Object(TypeId),
    /// A list.
    List(Box<Shape>),
    /// A map with text keys.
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

/// The type of a kind.
pub fn lookup(gvk: &GroupVersionKind) -> Option<&'static Type> {
    if let Some(id) = GRAPH.by_gvk.get(gvk) {
        return Some(id.get());
    }
    // These belong to every group.
    let shared = ["DeleteOptions", "WatchEvent"].contains(&gvk.kind.as_ref());
    if shared {
        by_name(&format!("{META_V1}.{}", gvk.kind))
    } else {
        None
    }
}

/// The type of a definition.
pub fn by_name(name: &str) -> Option<&'static Type> {
    GRAPH.by_name.get(name).map(|id| id.get())
}

/// The type of `metadata`.
pub(crate) fn object_meta() -> &'static Type {
    by_name("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").expect("the generated table has it")
}

/// The type of an object in a union such as `JSONSchemaPropsOrBool`.
pub(crate) fn json_schema() -> &'static Type {
    let name = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    by_name(name).expect("the generated table has it")
}

/// All types, sorted by name.
pub fn types() -> &'static [Type] {
    &GRAPH.types
}

impl TypeId {
    /// The type.
    pub fn get(self) -> &'static Type {
        &GRAPH.types[usize::from(self.0)]
    }
}

impl Type {
    /// The field called `name` in JSON.
    pub fn field(&self, name: &str) -> Option<&Field> {
        // Most comparisons end at the length, so this beats a binary search.
        self.fields.iter().find(|field| field.name == name)
    }

    /// The fields, sorted by name.
    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// Whether an empty list in `field` differs from an absent one. Autoscaler policies are defaulted only when absent.
    /// Clients generated before Kubernetes 1.37 refuse an EndpointSlice without `endpoints`.
    pub(crate) fn keeps_empty(&self, field: &Field) -> bool {
        matches!(
            (self.name, field.name),
            ("io.k8s.api.autoscaling.v2.HPAScalingRules", "policies")
                | ("io.k8s.api.discovery.v1.EndpointSlice", "endpoints")
        )
    }

    /// Removes the fields that the type does not have, at any depth. Values are not checked.
    pub fn prune(&self, object: &mut Value) {
        // Looking first keeps the object shared with its other states.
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

    /// The last part of the name, as Go calls the struct: `DeploymentSpec`.
    pub fn go_name(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// With the package, as Go prints the type: `v1.DeploymentSpec`.
    pub fn go_type(&self) -> &'static str {
        let end = self.name.rfind('.').unwrap_or(0);
        let start = self.name[..end].rfind('.').map_or(0, |at| at + 1);
        &self.name[start..]
    }
}

impl Field {
    /// Whether it is a struct that exists even if the client omits it, so that its presence has no meaning.
    pub fn is_struct_by_value(&self) -> bool {
        matches!(self.shape, Shape::Object(_)) && !self.pointer
    }

    /// Whether it is a pointer to a boolean that upstream defaults to false, so that absent and false mean the same.
    fn defaults_to_false(&self) -> bool {
        self.pointer && self.default == Some("false")
    }

    /// Whether its zero value means something else than its absence.
    fn has_distinct_zero(&self) -> bool {
        self.pointer && !self.defaults_to_false()
    }

    /// Whether Go writes a zero value for it if the client omits it.
    pub fn has_zero(&self) -> bool {
        self.is_struct_by_value() || (self.always_written && !self.pointer)
    }
}

impl Shape {
    /// Go's zero value, for the shapes that are a boolean, a number or a string when they are zero.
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

    /// The type as Go prints it in messages.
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

    /// The type of the objects in it, through lists and maps.
    pub fn object(&self) -> Option<&'static Type> {
        match self {
            Shape::Object(id) => Some(id.get()),
            Shape::List(item) | Shape::Map(item) => item.object(),
            _ => None,
        }
    }
}
