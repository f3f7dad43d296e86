//! The invariants of every run, one per file, each with its source.
//!
//! A check sees only client responses and the members' visible state, never the injected faults.

pub(super) mod acknowledged;
pub(super) mod agreement;
pub(super) mod leaders;
pub(super) mod leases;
pub(super) mod linearizable;
pub(super) mod once;
pub(super) mod refused;
pub(super) mod revisions;
pub(super) mod watches;

/// `Err` describes a violation.
pub(super) type Verdict = Result<(), String>;
