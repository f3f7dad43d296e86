//! Reports missing and cut tunnels, as an event and as an annotation of the Node that `corten why` reads.
//!
//! Invariant: the Node is written only when a problem begins, changes its kind or ends. A restart of an API server thus
//! causes no write on the nodes that had no session open.

use std::sync::Arc;
use std::time::Duration;

use corten_api::messages::tunnel::TunnelProblem;
use corten_api::rules::MetaExt;
use corten_api::rules::keys::TUNNEL_PROBLEM;
use corten_client::Client;
use corten_client::events::{EventKind, Recorder};
use corten_client::options::Patch;
use corten_tunnel::{Cut, Status};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

/// For how long a tunnel must be missing before that is reported. A dead API server is listed for up to 20 s.
const MISSING_AFTER: Duration = Duration::from_secs(30);
/// For how long the Node shows that a tunnel was cut.
const CUT_SHOWN: Duration = Duration::from_secs(600);
/// The wait before a failed write of the Node is repeated. It is longer than the wait between two attempts at a tunnel.
const RETRY: Duration = Duration::from_secs(5);

/// What has happened to the node's tunnels.
#[derive(Clone, Default)]
pub(super) struct Observed {
    /// Since when tunnels have been missing without a break. `None` if none is missing.
    missing_since: Option<Instant>,
    /// The latest status that says why tunnels are missing.
    explained: Option<Status>,
    last_cut: Option<(Instant, Cut)>,
}

/// A problem to report.
#[derive(Debug)]
struct Report {
    reason: &'static str,
    /// When the problem has begun. Together with the reason, it tells problems apart.
    since: Instant,
    message: String,
}

impl Observed {
    pub(super) fn set_status(&mut self, status: Status, now: Instant) {
        if status.missing == 0 {
            self.missing_since = None;
            self.explained = None;
            return;
        }
        self.missing_since.get_or_insert(now);
        if status.cause.is_some() {
            self.explained = Some(status);
        }
    }

    pub(super) fn set_cut(&mut self, cut: Cut, now: Instant) {
        self.last_cut = Some((now, cut));
    }

    fn missing(&self, now: Instant) -> Option<Report> {
        let since = self.missing_since;
        let since = since.filter(|since| now - *since >= MISSING_AFTER)?;
        let status = self.explained.as_ref()?;
        let problem = TunnelProblem::Missing {
            held: status.held,
            missing: status.missing,
            cause: status.cause.as_deref()?,
        };
        Some(Report {
            reason: "TunnelMissing",
            since,
            message: problem.to_string(),
        })
    }

    fn cut(&self, now: Instant) -> Option<Report> {
        let recent = self.last_cut.as_ref();
        let (since, cut) = recent.filter(|(since, _)| now - *since < CUT_SHOWN)?;
        let problem = TunnelProblem::Cut {
            address: &cut.address.to_string(),
            sessions: cut.sessions,
            cause: &cut.cause,
        };
        Some(Report {
            reason: "TunnelCut",
            since: *since,
            message: problem.to_string(),
        })
    }
}

/// Keeps the annotation of the Node `name` in step with `observed`, and records an event for each new problem. `node`
/// has the latest version of the Node. Never returns while the tunnels are held.
pub(super) async fn publish(
    client: &Client,
    recorder: &Recorder,
    name: &str,
    node: watch::Receiver<Option<Arc<Node>>>,
    mut observed: watch::Receiver<Observed>,
) {
    // The reason and the start of the problem that this agent has last written to the Node.
    let mut written = None;
    while observed.changed().await.is_ok() {
        let now = Instant::now();
        let current = observed.borrow_and_update().clone();
        let report = current.missing(now).or_else(|| current.cut(now));
        let problem = report.as_ref().map(|report| (report.reason, report.since));
        let shown = node.borrow().clone();
        let is_shown = shown.is_some_and(|node| node.metadata.annotation(TUNNEL_PROBLEM).is_some());
        // An annotation without a problem is left from an earlier run of the agent.
        let is_stale = report.is_none() && is_shown;
        if problem == written && !is_stale {
            continue;
        }
        let message = report.as_ref().map(|report| &report.message);
        let patch = Patch::Merge(json!({"metadata": {"annotations": {TUNNEL_PROBLEM: message}}}));
        if let Err(error) = client.patch::<Node>("", name, &patch).await {
            tracing::debug!(%error, "cannot write the state of the tunnels to the Node");
            // When the API is back after an outage, the tunnels get time to return before they are reported as missing.
            while client.get::<Node>("", name).await.is_err() {
                tokio::time::sleep(RETRY).await;
            }
            tokio::time::sleep(RETRY).await;
            observed.mark_changed();
            continue;
        }
        written = problem;
        // The event waits for the write, because the API is often out of reach at the moment when a tunnel fails.
        if let Some(report) = report {
            tracing::warn!("{}", report.message);
            let regarding = crate::node::event_reference(name);
            recorder.record(regarding, EventKind::Warning, report.reason, report.message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tunnel_that_stays_missing_is_reported() {
        let start = Instant::now();
        let status = |missing, cause: Option<&str>| Status {
            held: 2,
            missing,
            cause: cause.map(str::to_owned),
        };
        let mut observed = Observed::default();
        observed.set_status(status(1, None), start);
        assert!(observed.missing(start + MISSING_AFTER).is_none());
        observed.set_status(status(1, Some("a:6443: refused")), start + RETRY);
        assert!(observed.missing(start + RETRY).is_none());
        assert_eq!(
            observed.missing(start + MISSING_AFTER).unwrap().message,
            "the node agent has tunnels to only 2 of 3 API servers: a:6443: refused"
        );
        observed.set_status(status(0, None), start + MISSING_AFTER);
        assert!(observed.missing(start + CUT_SHOWN).is_none());
    }
}
