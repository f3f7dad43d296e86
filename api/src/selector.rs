//! Parsed label and field selectors. `kinds` defines the selectable fields, and `rules::selector` handles typed
//! objects. Invariant: a selector's string form parses back to an equal selector, and an empty selector matches
//! everything.

use std::fmt;

mod fields;
mod labels;
mod parse;
mod shard;
mod structured;
#[cfg(test)]
mod tests;

pub use fields::{FieldRequirement, FieldSelector};
pub use labels::{LabelSelector, Labels, Operator, Requirement};
pub use shard::ShardSelector;

/// Why a selector cannot be parsed. The message is worded like upstream's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectorError(pub(crate) String);

impl fmt::Display for SelectorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for SelectorError {}
