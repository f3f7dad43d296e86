//! Reads upstream's OpenAPI v2 document for the API schema table: definitions, JSON names, types, required fields and
//! kinds. Invariant: fields are in the order of their JSON names.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use serde_json::Value;

/// An OpenAPI definition: its fields by JSON name, and its kind if it is an API resource or a list of them.
#[derive(Debug)]
pub(crate) struct Definition {
    pub(crate) fields: BTreeMap<String, Field>,
    /// Written as `GROUP/VERSION/KIND`.
    pub(crate) kind: Option<String>,
}

/// A field of an OpenAPI definition.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) shape: Shape,
    pub(crate) required: bool,
}

/// The type of a field.
#[derive(Debug)]
pub(crate) enum Shape {
    /// A scalar, by its name in the schema table.
    Scalar(&'static str),
    /// Another definition, by its full name.
    Definition(String),
    List(Box<Shape>),
    Map(Box<Shape>),
}

/// Reads all definitions of the document at `path`, keyed by their full name, such as `io.k8s.api.apps.v1.Deployment`.
pub(crate) fn read(path: &Path) -> anyhow::Result<BTreeMap<String, Definition>> {
    let json = std::fs::read(path).with_context(|| path.display().to_string())?;
    let document: Value = serde_json::from_slice(&json)?;
    let schemas = document["definitions"].as_object();
    let mut definitions = BTreeMap::new();
    for (name, schema) in schemas.context("the document has no definitions")? {
        definitions.insert(
            name.clone(),
            definition(schema).with_context(|| name.clone())?,
        );
    }
    Ok(definitions)
}

fn definition(schema: &Value) -> anyhow::Result<Definition> {
    let mut fields = BTreeMap::new();
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let mut required = schema["required"].as_array().into_iter().flatten();
        let field = Field {
            shape: shape(property).with_context(|| name.clone())?,
            required: required.any(|it| it == name),
        };
        fields.insert(name.clone(), field);
    }
    // The few definitions that every API group has, such as DeleteOptions, are of no single kind.
    let kind = match schema["x-kubernetes-group-version-kind"]
        .as_array()
        .map(Vec::as_slice)
    {
        Some([only]) => {
            let parts =
                ["group", "version", "kind"].map(|it| only[it].as_str().unwrap_or_default());
            Some(parts.join("/"))
        }
        _ => None,
    };
    Ok(Definition { fields, kind })
}

fn shape(schema: &Value) -> anyhow::Result<Shape> {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.trim_start_matches("#/definitions/");
        return Ok(Shape::Definition(name.to_owned()));
    }
    Ok(match (schema["type"].as_str(), schema["format"].as_str()) {
        (Some("array"), _) => Shape::List(Box::new(shape(&schema["items"])?)),
        (Some("object"), _) => Shape::Map(Box::new(shape(&schema["additionalProperties"])?)),
        (Some("boolean"), _) => Shape::Scalar("bool"),
        (Some("integer"), Some("int32")) => Shape::Scalar("int32"),
        (Some("integer"), Some("int64")) => Shape::Scalar("int64"),
        (Some("number"), Some("double")) => Shape::Scalar("double"),
        (Some("string"), Some("byte")) => Shape::Scalar("bytes"),
        (Some("string"), None) => Shape::Scalar("string"),
        other => bail!("unknown type and format {other:?}"),
    })
}
