//! Parsers for the text formats of Kubernetes and Go: names, quantities, durations and URLs. CEL's libraries and the
//! API's validation both use them, so each format is parsed in one place. The crate does no I/O.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! formats            the string formats of OpenAPI
//! duration, url      Go's durations and URLs
//! names, quantity    DNS names and labels; resource quantities
//! semver, timestamp  semantic versions; RFC 3339
//! boolean, quote     Go's spellings of true and false; Go's quoting of strings
//! ```

pub mod boolean;
pub mod duration;
pub mod formats;
pub mod names;
pub mod quantity;
pub mod quote;
pub mod semver;
pub mod timestamp;
pub mod url;
