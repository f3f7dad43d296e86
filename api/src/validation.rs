//! Validators of single fields that many kinds have: names, addresses and resources, with upstream's messages.

pub mod addresses;
pub(crate) mod declarative;
pub mod names;
pub mod resources;
