//! The Kubernetes API model: names, metadata, quantities, selectors, schemas, codecs, patches, errors and kinds, and in
//! [`rules`] the semantics that all components share. Nothing here does IO, reads a clock or spawns a task. Invariant:
//! JSON objects have passed `decode`, so other modules may rely on their shape.
#![warn(missing_docs)]

pub mod structural;
pub mod strategy;
pub mod handle;
pub(crate) mod json;
pub mod account_token;
pub mod cron;
pub mod custom;
pub mod decode;
pub mod field;
#[cfg(test)]
mod fuzz;
pub mod kinds;
pub mod managed;
pub mod meta;
pub mod openapi;
pub mod patch;
pub mod protobuf;
pub mod references;
pub mod rules;
pub mod schema;
pub mod selector;
pub mod status;
pub mod validation;
pub mod validation_rules;

pub use corten_syntax::{names, quantity, quote};
pub use corten_codec as codec;
