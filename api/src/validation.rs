//! Validators of single fields that many kinds have: names and addresses, with upstream's messages.

pub mod addresses;
pub(crate) mod declarative;
pub mod names;
