//! The API described for clients: OpenAPI v3 per group and version, and v2 as a whole, in JSON and in protobuf.
//!
//! The documents are built from the field table and the kinds, so they say exactly what this server serves. They are large and
//! built anew on each call: callers keep them. Invariant: every reference in a document resolves within it.

use std::collections::BTreeSet;

use corten_json::{Map, Value, json};

use crate::level::ApiLevel;
use crate::meta::GroupVersion;
use crate::strategy::ResourceDescriptor;
use crate::{kinds, schema};

pub mod custom;
mod definitions;
mod descriptions;
mod enums;
mod general;
mod gnostic;
mod operations;
mod parameters;
mod paths;
mod streams;
#[cfg(test)]
mod tests;

/// What clients ask for when they want the v2 document in protobuf.
pub const V2_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The response's Content-Type. It has a dot in place of `@`, which Go's media type parser rejects.
pub const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// What clients ask for when they want a v3 document in protobuf.
pub const V3_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";
/// The Content-Type of that response.
pub const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

/// The version of the API that is described.
const API_VERSION: &str = "v1.37.0";

/// The OpenAPI version. The two differ mostly in layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

impl Dialect {
    fn reference(self, definition: &str) -> String {
        match self {
            Dialect::V2 => format!("#/definitions/{definition}"),
            Dialect::V3 => format!("#/components/schemas/{definition}"),
        }
    }
}

/// The v3 document of a group and version.
pub fn v3(group: &str, version: &str, level: ApiLevel) -> Value {
    let mut found = Document::build(
        Dialect::V3,
        &kinds::served_at(level).in_version(group, version),
    );
    let group_version = GroupVersion::new(group.to_owned(), version.to_owned());
    found.add_discovery_of(&group_version);
    found.into_v3()
}

/// The v3 documents of what belongs to no version, by path.
pub fn v3_general(level: ApiLevel) -> impl Iterator<Item = (String, Value)> {
    general::all(level).into_iter().map(|general| {
        let mut document = Document::build(Dialect::V3, &[]);
        document.add_general(&general);
        (general.path, document.into_v3())
    })
}

/// The v2 document of the whole API.
pub fn v2(level: ApiLevel) -> Value {
    let all: Vec<&'static ResourceDescriptor> = kinds::served_at(level).all().collect();
    let mut found = Document::build(Dialect::V2, &all);
    for group in kinds::served_at(level).groups() {
        for version in &group.versions {
            found.add_discovery_of(&GroupVersion::new(group.name, *version));
        }
    }
    for general in general::all(level) {
        found.add_general(&general);
    }
    let definitions = found.definitions();
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": API_VERSION},
        "paths": found.paths,
        "definitions": definitions,
        "securityDefinitions": {"BearerToken": bearer_token()},
        "security": [{"BearerToken": []}],
    })
}

/// The v2 document in protobuf, from its JSON form.
pub fn v2_protobuf(document: &Value) -> Vec<u8> {
    gnostic::v2::encode(document)
}

/// A v3 document in protobuf, from its JSON form.
pub fn v3_protobuf(document: &Value) -> Vec<u8> {
    gnostic::v3::encode(document)
}

fn bearer_token() -> Value {
    json!({"description": "Bearer token authentication", "type": "apiKey", "name": "authorization", "in": "header"})
}

/// A document being built: its paths and the definitions that they reference.
struct Document {
    dialect: Dialect,
    paths: Map,
    used: BTreeSet<String>,
}

impl Document {
    fn build(dialect: Dialect, descriptors: &[&'static ResourceDescriptor]) -> Self {
        let mut document = Document {
            dialect,
            paths: Map::new(),
            used: BTreeSet::new(),
        };
        for descriptor in descriptors {
            document.add_resource(&(*descriptor).into());
        }
        document
    }

    /// A reference to a definition, which thereby belongs to the document.
    fn refer(&mut self, definition: &str) -> Value {
        self.used.insert(definition.to_owned());
        json!({"$ref": self.dialect.reference(definition)})
    }

    fn into_v3(self) -> Value {
        let definitions = self.definitions();
        let mut document = json!({
            "openapi": "3.0.0",
            "info": {"title": "Kubernetes", "version": API_VERSION},
            "paths": self.paths,
            "components": {
                "schemas": definitions,
                "securitySchemes": {"BearerToken": bearer_token()},
            },
        });
        paths::drop_empty(&mut document["components"], "schemas");
        document
    }

    /// The definitions that are used, and those they use.
    fn definitions(&self) -> Map {
        let mut all: BTreeSet<&str> = BTreeSet::new();
        let mut open: Vec<&str> = self.used.iter().map(String::as_str).collect();
        while let Some(name) = open.pop() {
            if !all.insert(name) {
                continue;
            }
            for field in schema::by_name(name)
                .map(schema::Type::fields)
                .unwrap_or_default()
            {
                open.extend(definitions::referred(&field.shape));
            }
        }
        let descriptions = descriptions::Descriptions::load();
        let define = |name: &str| {
            (
                name.to_owned(),
                definitions::define(self.dialect, name, &descriptions),
            )
        };
        all.into_iter().map(define).collect()
    }
}
