//! The result of a registry verb, before encoding.
//!
//! Stored objects keep their encoded bytes; only computed results are JSON values.

use std::sync::Arc;

use corten_api::meta::{self, Revision};
use corten_api::status::Status;
use corten_json::Value;

use crate::storage::cache::Item;

/// The object or Status to return.
#[derive(Debug, Clone)]
pub enum Content {
    /// A stored object, in the form in which its kind is stored.
    Item(Arc<Item>),
    /// An object that is not stored, such as a Scale, a review, or the result of a dry run.
    Value(Value),
    /// Success without an object, such as a completed deletion.
    Status(Status),
}

/// The result of an API verb: the object or Status to return, the HTTP status code, and the warnings for the client.
#[derive(Debug, Clone)]
pub struct Reply {
    pub content: Content,
    pub code: u16,
    pub warnings: Vec<String>,
}

impl Reply {
    /// 200 with a stored object.
    pub fn item(item: Arc<Item>) -> Self {
        Self::of(Content::Item(item))
    }

    /// 200 with an object that is not stored.
    pub fn value(value: Value) -> Self {
        Self::of(Content::Value(value))
    }

    /// 200 with a Status.
    pub fn status(status: Status) -> Self {
        Self::of(Content::Status(status))
    }

    /// Sets the code to 201.
    pub fn created(mut self) -> Self {
        self.code = 201;
        self
    }

    /// Appends warnings.
    pub fn warn(mut self, warnings: Vec<String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    /// The `resourceVersion` of the object or Status, if it has one.
    pub(super) fn revision(&self) -> Option<Revision> {
        match &self.content {
            Content::Item(item) => Some(item.revision),
            Content::Value(value) => meta::revision(value),
            Content::Status(status) => status.revision,
        }
    }

    /// The object as a JSON value, whatever form it has.
    pub fn into_value(self) -> Value {
        match self.content {
            Content::Item(item) => item.value(),
            Content::Value(value) => value,
            Content::Status(status) => status.to_json(),
        }
    }

    fn of(content: Content) -> Self {
        Self {
            content,
            code: 200,
            warnings: Vec::new(),
        }
    }
}
