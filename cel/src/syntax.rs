//! The text formats that both CEL's libraries and the API's validation read. They live in this crate, below
//! `corten-api`, so that each is parsed in one place.

pub mod duration;
pub mod formats;
pub mod names;
pub mod quantity;
pub mod quote;
pub(crate) mod semver;
pub(crate) mod timestamp;
pub(crate) mod url;
