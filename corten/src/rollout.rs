//! What upgrades, CA rotations and changes of the configuration share. They take the hosts of a cluster through steps. A
//! host writes its step to a journal, restarts units between health checks, and reports the outcome on its Node.
//!
//! Invariant: this module does not decide which step is due. The plan of each of the three does that.

pub(crate) mod gates;
pub(crate) mod journal;
pub(crate) mod report;
pub(crate) mod servers;

/// Logs the failure of a loop's iteration, unless the previous one failed in the same way.
pub(crate) fn log_new_failure(last: &mut String, result: anyhow::Result<()>, what: &str) {
    let error = result
        .err()
        .map_or_else(String::new, |error| format!("{error:#}"));
    if !error.is_empty() && error != *last {
        tracing::warn!(error, "{what}");
    }
    *last = error;
}
