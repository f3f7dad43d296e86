//! The state of each unit of a host, in one word and with the unit's last error.
//!
//! Invariant: the error of a unit that exits comes from its termination log in the run directory, so it is known even
//! while the disk of the unit's log is full.

use std::fmt;
use std::time::Duration;

use corten_apiserver::storage::crypt::CryptError;
use corten_base::pki::write_private;
use corten_base::termination::summary;
use corten_why::host::{HostProblem, ProblemKind};
use futures::future::join_all;
use jiff::Timestamp;
use serde::Serialize;

use crate::host::config::Installation;
use crate::host::layout::Layout;
use crate::host::release::installed;
use crate::host::units::Unit;
use crate::host::{logs, probe};

/// How long an error of a unit still explains why the unit is not ready. A unit that keeps exiting renews its error
/// every few seconds.
const ERROR_AGE_MAX: Duration = Duration::from_secs(60);
/// The most characters that are shown of a unit's error, or of the reason of its failed readiness check.
const ERROR_CHARS_MAX: usize = 360;
/// What `/readyz` puts before each check that has failed.
const FAILED_CHECK: &str = "[-]";

/// The state of the host daemon or of one role.
#[derive(Clone, Debug, Serialize)]
pub struct UnitStatus {
    /// The unit's name.
    pub unit: &'static str,
    /// The release that the unit starts from.
    pub release: Option<String>,
    /// The process ID while the unit runs.
    pub pid: Option<i32>,
    /// Whether the unit works.
    pub state: State,
    /// Why the unit is not ready, or why it has last exited.
    pub error: Option<String>,
}

/// Whether a unit works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The unit passes all of its readiness checks.
    Ready,
    /// The unit runs, but fails a readiness check or does not answer.
    Unready,
    /// The unit has just exited with an error, and has not come up since.
    Failing,
    /// The unit does not run.
    Stopped,
}

impl fmt::Display for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Ready => "ready",
            Self::Unready => "unready",
            Self::Failing => "failing",
            Self::Stopped => "stopped",
        })
    }
}

impl UnitStatus {
    /// The unit's state as a problem of its host. `None` if the unit is ready.
    pub fn problem(&self) -> Option<HostProblem> {
        let state = match self.state {
            State::Ready => return None,
            State::Unready => "is not ready",
            State::Failing => "keeps exiting",
            State::Stopped => "is stopped",
        };
        let Some(error) = &self.error else {
            let message = format!("{} {state}", self.unit);
            return Some(HostProblem::new(ProblemKind::UnitNotReady, message));
        };
        let kind = if lacks_key(error) {
            ProblemKind::KeyMissing
        } else {
            ProblemKind::UnitNotReady
        };
        Some(HostProblem::new(
            kind,
            format!("{} {state}: {error}", self.unit),
        ))
    }
}

/// The state of the host daemon and of each role, in the order in which they start.
pub async fn all(installation: &Installation) -> Vec<UnitStatus> {
    let units = installation.all_units().into_iter();
    join_all(units.map(|unit| status(installation, unit))).await
}

/// Gives each stopped unit the error that ends its log, if there is a recent one. A unit of Corten 0.2 writes no
/// termination log. Logs may hold secrets, so such an error is shown only on the host itself.
pub(super) async fn add_logged_errors(installation: &Installation, statuses: &mut [UnitStatus]) {
    for (unit, status) in installation.all_units().into_iter().zip(statuses) {
        if status.state == State::Stopped && status.error.is_none() {
            let end = logs::last_lines(installation, unit, 20).await;
            status.error = logged_error(&end.unwrap_or_default(), Timestamp::now());
        }
    }
}

/// Writes the error with which `unit` exits, or cannot be started, into the unit's termination log.
pub fn record_exit(layout: &Layout, unit: Unit, error: &anyhow::Error) {
    if layout.host_file().exists() {
        // A failure is ignored, because the caller also reports the error in the usual way.
        let _ = write_private(
            &layout.termination_log(unit),
            &summary(&format!("{error:#}")),
        );
    }
}

async fn status(installation: &Installation, unit: Unit) -> UnitStatus {
    let layout = &installation.layout;
    let manager = installation.units();
    let (pid, readiness) = tokio::join!(
        tokio::time::timeout(Duration::from_secs(5), manager.pid(unit)),
        Box::pin(probe::get(installation, unit, "/readyz")),
    );
    // If the service manager does not answer, the unit's own answer still tells whether it works.
    let known_pid = pid.ok().and_then(Result::ok);
    let is_stopped = known_pid == Some(None);
    let readiness = readiness.map_err(|error| format!("{error:#}"));
    let (state, error) = match (readiness, recent_exit(layout, unit)) {
        (Ok(_), _) if !is_stopped => (State::Ready, None),
        (Err(failure), _) if !is_stopped && lacks_key(&failure) => {
            (State::Unready, Some(shortened(&failure)))
        }
        (_, Some(exit)) => (State::Failing, Some(exit)),
        (Err(failure), None) if !is_stopped => (State::Unready, Some(shortened(&failure))),
        _ => (State::Stopped, None),
    };
    // An error must not outlive a successful start, or it would be blamed for the unit's next stop. The file stays,
    // because a role without root could not create it again.
    let log = layout.termination_log(unit);
    if state == State::Ready && log.metadata().is_ok_and(|metadata| metadata.len() > 0) {
        let _ = std::fs::write(log, "");
    }
    UnitStatus {
        unit: unit.name(),
        release: installed::active(layout, unit).ok(),
        pid: known_pid.flatten(),
        state,
        error,
    }
}

/// The start of the unit's termination log, if the unit has written it recently.
fn recent_exit(layout: &Layout, unit: Unit) -> Option<String> {
    let path = layout.termination_log(unit);
    let age = path.metadata().ok()?.modified().ok()?.elapsed().ok()?;
    let text = std::fs::read_to_string(path).ok()?;
    (age < ERROR_AGE_MAX && !text.is_empty()).then(|| cut(&text))
}

/// The start of `text`, with an ellipsis if the rest is left out.
fn cut(text: &str) -> String {
    match text.char_indices().nth(ERROR_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

fn lacks_key(error: &str) -> bool {
    error.contains(&CryptError::NoKey.to_string())
}

/// Reduces the `failure` of a request for `/readyz` to the check that says most about the cause.
fn shortened(failure: &str) -> String {
    let failure = failure.trim_end_matches("; readyz check failed");
    let checks = failure.split(FAILED_CHECK).skip(1);
    let checks = Vec::from_iter(checks.map(|check| check.trim_end_matches("; ")));
    if let Some(check) = checks.iter().find(|check| lacks_key(check)) {
        return check.replacen(" failed: ", ": ", 1);
    }
    // These checks fail because another unit does. Their own texts guess at a cause, or list every resource.
    for (start, cause) in [
        ("etcd failed", "waits for the store"),
        ("caches failed", "waits for the API"),
    ] {
        if checks.iter().any(|check| check.starts_with(start)) {
            return cause.to_owned();
        }
    }
    let Some((first, others)) = checks.split_first() else {
        return if failure.contains("Connection refused") {
            "does not listen yet".to_owned()
        } else {
            cut(failure)
        };
    };
    let first = cut(&first.replacen(" failed: ", ": ", 1));
    match others.len() {
        0 => first,
        more => format!("{first} (and {more} more)"),
    }
}

/// The last error in `log` that is recent at `now`, without its time and level.
fn logged_error(log: &str, now: Timestamp) -> Option<String> {
    log.lines().rev().find_map(|line| {
        let (_, error) = line.split_once(" ERROR ")?;
        let age = now.duration_since(logs::time_of(line)?).unsigned_abs();
        (age < ERROR_AGE_MAX).then(|| error.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_names_the_check_that_is_nearest_to_the_cause() {
        let no_key = format!("[-]watch-cache failed: {}", CryptError::NoKey);
        let loading = "[-]authorization failed: rules are still being loaded";
        let no_store = "[-]etcd failed: the store did not answer in time or has no quorum";
        for (checks, expected) in [
            (&["[-]raft failed: starting"][..], "raft: starting"),
            (
                &["[-]caches failed: not synced yet: nodes, pods"],
                "waits for the API",
            ),
            (&[loading, no_store], "waits for the store"),
            (&["[-]a failed: x; y", loading], "a: x; y (and 1 more)"),
            (
                &[loading, &no_key],
                "watch-cache: the value is encrypted with a key that this server does not have",
            ),
        ] {
            let checks = checks.join("; ");
            let failure = format!("500 Internal Server Error: {checks}; readyz check failed");
            assert_eq!(shortened(&failure), expected);
        }
    }

    #[test]
    fn a_reason_that_is_cut_short_says_so() {
        let shown = |length| shortened(&format!("[-]a failed: {}", "é".repeat(length)));
        assert!(shown(300).ends_with('é'));
        assert!(shown(400).ends_with("é..."));
    }

    #[test]
    fn only_a_recent_error_in_the_log_explains_a_stopped_unit() {
        let log =
            "2026-01-01T12:00:00.5Z ERROR corten: no space\n2026-01-01T12:00:01Z  INFO stopped\n";
        let at = |time: &str| logged_error(log, time.parse().unwrap());
        assert_eq!(
            at("2026-01-01T12:00:30Z").as_deref(),
            Some("corten: no space")
        );
        assert_eq!(at("2026-01-01T12:02:00Z"), None);
    }
}
