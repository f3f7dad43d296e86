//! The binary `corten` as an operator runs it, without root.

mod stage;
mod store;
mod usage;
