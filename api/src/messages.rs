//! The messages that one component writes and another reads. `corten why` finds causes in the texts of errors, events
//! and conditions, so each such text is here, with its `Display` and its parser side by side.
//!
//! Invariant: the texts do not change, because clients know them. Most of them are upstream's.
//!
//! The parsers are tolerant, because they also read upstream's clusters, and messages that are truncated or embedded in
//! longer text. A parser looks only for the words that identify a message. It leaves other fields empty if they are
//! missing, and does not undo escapes. Where a reader needs one fact from a family of messages, a named function
//! returns that fact. Anybody can write an Event, so a parsed value is not to be trusted.

pub mod admission;
pub mod autoscaler;
pub mod certificates;
pub mod container;
pub mod ingress;
pub mod lifecycle;
pub mod limit_range;
pub mod load_balancer;
pub mod namespace;
pub mod nfs;
pub mod node;
pub mod pod_security;
pub mod probe;
pub mod proxy;
pub mod quota;
pub mod references;
#[cfg(test)]
mod tests;
pub mod tunnel;
pub mod webhook;

/// The part of `text` between the first `before` and the next `end`, or the rest of `text` if no `end` follows. `None`
/// if `before` does not occur.
fn between<'a>(text: &'a str, before: &str, end: &str) -> Option<&'a str> {
    after(text, before)?.split(end).next()
}

/// The part of `text` after the first `before`. `None` if `before` does not occur.
fn after<'a>(text: &'a str, before: &str) -> Option<&'a str> {
    text.split_once(before).map(|(_, rest)| rest)
}
