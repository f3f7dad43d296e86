//! The OpenAPI documents that describe the API to clients: one v3 document for each API group and version, and one v2
//! document for the whole API, in JSON and in protobuf.
//!
//! The documents are built from the schema's field table and the kinds, so they say exactly what this server serves.
//! They are large and are built anew on each call, so callers cache them. Invariant: every reference in a document
//! resolves within that document.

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

/// The media type in the `Accept` header of a client that wants the OpenAPI v2 document in protobuf.
pub const V2_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The `Content-Type` of the OpenAPI v2 document in protobuf. It has a dot where the `Accept` value has `@`, because
/// Go's media type parser rejects `@`.
pub const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The media type in the `Accept` header of a client that wants an OpenAPI v3 document in protobuf.
pub const V3_PROTOBUF_ACCEPT: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";
/// The `Content-Type` of an OpenAPI v3 document in protobuf.
pub const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

/// The Kubernetes version that the OpenAPI documents report in `info.version`.
const API_VERSION: &str = "v1.38.0";

/// The OpenAPI version of a document, v2 or v3. The two differ mostly in layout.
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

/// Builds the OpenAPI v3 document of one API group and version, with the built-in kinds that are served at `level`.
pub fn v3(group: &str, version: &str, level: ApiLevel) -> Value {
    let mut found = Document::build(
        Dialect::V3,
        &kinds::served_at(level).in_version(group, version),
    );
    let group_version = GroupVersion::new(group.to_owned(), version.to_owned());
    found.add_discovery_of(&group_version);
    found.into_v3()
}

/// Builds the OpenAPI v3 documents of the endpoints that belong to no API group version, each with its path.
pub fn v3_general(level: ApiLevel) -> impl Iterator<Item = (String, Value)> {
    general::all(level).into_iter().map(|general| {
        let mut document = Document::build(Dialect::V3, &[]);
        document.add_general(&general);
        (general.path, document.into_v3())
    })
}

/// Builds the OpenAPI v2 document of all built-in kinds that are served at `level`.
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

/// Encodes an OpenAPI v2 document, given as JSON, in protobuf.
pub fn v2_protobuf(document: &Value) -> Vec<u8> {
    gnostic::v2::encode(document)
}

/// Encodes an OpenAPI v3 document, given as JSON, in protobuf.
pub fn v3_protobuf(document: &Value) -> Vec<u8> {
    gnostic::v3::encode(document)
}

fn bearer_token() -> Value {
    json!({"description": "Bearer token authentication", "type": "apiKey", "name": "authorization", "in": "header"})
}

/// An OpenAPI document being built: its paths and the names of the schema definitions that they reference.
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

    /// Returns a `$ref` to a schema definition, and records that the OpenAPI document must include that definition.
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

    /// The schema definitions that the OpenAPI document references, directly or through other definitions.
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
