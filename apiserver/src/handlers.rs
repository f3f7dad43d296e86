//! Request handlers: REST and gRPC for objects, streams to pods and nodes, and the documents that describe the API.
//!
//! Handlers translate between wire formats and the registry. The filter chain has authenticated the caller before.

pub mod discovery;
pub mod grpc;
pub mod openapi;
pub mod rest;
pub mod streaming;
pub(crate) mod version;
