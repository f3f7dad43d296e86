//! The text formats of Kubernetes and Go: names, quantities, durations, URLs. CEL's libraries and the API's validation
//! both read them, so each is parsed in one place. Pure.

pub mod duration;
pub mod formats;
pub mod names;
pub mod quantity;
pub mod quote;
pub mod semver;
pub mod timestamp;
pub mod url;
