//! Pruning and defaulting of custom objects.
//!
//! Invariant: `apiVersion`, `kind` and `metadata` of the root and of embedded resources are never pruned by the schema.

use corten_json::Value;

use super::{Schema, Type};
use crate::decode::untyped::object_meta;
use crate::field::Path;

/// The maximum number of unknown fields that are reported.
const UNKNOWN_MAX: usize = 100;

/// Where the object that is being pruned comes from, which decides how its metadata and nulls are handled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The object comes from the store, so its metadata has already been checked.
    Store,
    /// The object comes from a client's request, so its metadata is decoded as `ObjectMeta`.
    Request,
    /// The object comes from a server-side apply request, in which null values have a meaning and are kept.
    Apply,
    /// The object is the result of a server-side apply. The nulls that validation is going to refuse are kept.
    Merged,
}

/// One pruning pass and what it found.
pub(crate) struct Pruner {
    source: Source,
    /// The paths of the unknown fields that pruning dropped.
    pub(crate) unknown: Vec<String>,
    /// The error for the first malformed `metadata` field that pruning found. `None` if there was none.
    pub(crate) failure: Option<String>,
}

impl Pruner {
    /// Drops unknown fields, and nulls where a field is neither nullable nor defaulted.
    pub(crate) fn run(schema: &Schema, value: &mut Value, source: Source) -> Self {
        let mut pruner = Self {
            source,
            unknown: Vec::new(),
            failure: None,
        };
        pruner.prune(schema, value, &Path::ROOT);
        pruner
    }

    fn prune(&mut self, schema: &Schema, value: &mut Value, path: &Path<'_>) {
        match (value, &schema.items) {
            (Value::Object(fields), _) => {
                fields.retain(|name, value| self.field(schema, name, value, &path.child(name)))
            }
            (Value::Array(items), Some(schema)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.prune(schema, item, &path.index(index));
                }
            }
            _ => {}
        }
    }

    /// Prunes one field and returns whether it stays.
    fn field(&mut self, parent: &Schema, name: &str, value: &mut Value, path: &Path<'_>) -> bool {
        match (name, parent.field(name)) {
            ("apiVersion" | "kind", _) if parent.resource => true,
            ("metadata", _) if parent.resource => {
                if self.source != Source::Store {
                    self.metadata(value, path);
                }
                true
            }
            (_, Some(schema)) if value.is_null() => {
                let is_kept = match self.source {
                    Source::Store | Source::Request => false,
                    Source::Apply => true,
                    Source::Merged => schema.ty != Type::Any,
                };
                is_kept || schema.nullable || schema.default.is_some()
            }
            (_, Some(schema)) => {
                self.prune(schema, value, path);
                true
            }
            (_, None) if parent.preserves => true,
            (_, None) => {
                self.report(path);
                false
            }
        }
    }

    fn metadata(&mut self, value: &mut Value, path: &Path<'_>) {
        match object_meta(value.take(), self.source == Source::Apply) {
            Ok((metadata, unknown)) => {
                *value = metadata;
                unknown
                    .iter()
                    .for_each(|name| self.report(&path.child(name)));
            }
            Err(why) => {
                self.failure.get_or_insert(format!("{}: {why}", path));
            }
        }
    }

    fn report(&mut self, path: &Path<'_>) {
        if self.unknown.len() < UNKNOWN_MAX {
            self.unknown.push(path.text());
        }
    }
}

impl Schema {
    /// Drops the fields that the schema does not know from an object whose metadata is well formed.
    pub fn prune(&self, object: &mut Value) {
        Pruner::run(self, object, Source::Store);
    }

    /// Sets the defaults of absent fields, and of null values that are not nullable.
    pub fn apply_defaults(&self, value: &mut Value) {
        if let Some(default) = self
            .default
            .as_deref()
            .filter(|_| value.is_null() && !self.nullable)
        {
            *value = default.clone();
        }
        match (value, &self.items) {
            (Value::Object(fields), _) => {
                for (name, schema) in &self.properties {
                    if let Some(default) = schema.default.as_deref() {
                        fields.get_or_insert(name, default.clone());
                    }
                }
                for (name, value) in fields {
                    if let Some(schema) = self.field(name) {
                        schema.apply_defaults(value);
                    }
                }
            }
            (Value::Array(items), Some(schema)) => items
                .iter_mut()
                .for_each(|item| schema.apply_defaults(item)),
            _ => {}
        }
    }
}
