//! Writes the node's key, its condition `PodTrafficEncrypted` and its problems with other nodes to its Node, in one
//! request, and records them as events. It runs beside the rounds, which must not wait for the API.

use std::time::{Duration, Instant};

use corten_api::rules::MetaExt;
use corten_api::rules::wireguard::{self as rules, Announcement, Problem, State};
use corten_client::Client;
use corten_client::cache::Cache;
use corten_client::events::{EventKind, Recorder};
use corten_client::options::Patch;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::Encryption;

/// The shortest time between two writes that differ only in which other nodes they name. In a large cluster those change
/// with every node that turns encryption on.
const DETAILS_INTERVAL: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_secs(1);

/// What a Node is to show about encryption. The default shows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) announcement: Option<Announcement>,
    /// The reason and the message of the condition.
    pub(super) condition: Option<(State, String)>,
    pub(super) problems: Vec<Problem>,
}

/// The task that keeps this node's Node in line with the latest round of [`Encryption`].
pub struct Reporter {
    client: Client,
    recorder: Recorder,
    /// The subject of the events, which is this node.
    regarding: ObjectReference,
    node: String,
    nodes: Cache<Node>,
    reports: watch::Receiver<Option<Report>>,
}

impl Reporter {
    /// Creates the task that publishes the reports of `encryption`, with events about `regarding`.
    pub fn new(
        encryption: &Encryption,
        client: Client,
        recorder: Recorder,
        regarding: ObjectReference,
    ) -> Self {
        Self {
            client,
            recorder,
            regarding,
            node: encryption.config.node.clone(),
            nodes: encryption.nodes.clone(),
            reports: encryption.reports.subscribe(),
        }
    }

    /// Publishes reports until the [`Encryption`] is dropped.
    pub async fn run(mut self) {
        let mut written = Report::default();
        let mut written_at = Instant::now();
        while self.reports.changed().await.is_ok() {
            let report = self.reports.borrow_and_update().clone();
            let Some((report, node)) = report.zip(self.nodes.get("", &self.node)) else {
                continue;
            };
            let is_urgent = report.state() != written.state() || !report.is_shown_by(&node);
            if !is_urgent && (report == written || written_at.elapsed() < DETAILS_INTERVAL) {
                continue;
            }
            let patch = Patch::Strategic(report.patch(&node, jiff::Timestamp::now()));
            match self
                .client
                .patch_status::<Node>("", &self.node, &patch)
                .await
            {
                Ok(_) => {
                    for (kind, reason, message) in report.events(&written, &node) {
                        let regarding = self.regarding.clone();
                        self.recorder.record(regarding, kind, reason, message);
                    }
                    written = report;
                    written_at = Instant::now();
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot publish the state of WireGuard; trying again");
                    tokio::time::sleep(RETRY).await;
                    self.reports.mark_changed();
                }
            }
        }
    }
}

impl Report {
    pub(super) fn state(&self) -> Option<State> {
        self.condition.as_ref().map(|(state, _)| *state)
    }

    /// Whether `node` agrees with this report, in the fields that the network view of a Node has.
    fn is_shown_by(&self, node: &Node) -> bool {
        self.announcement == rules::announcement(node) && self.has_status_of(node)
    }

    fn has_status_of(&self, node: &Node) -> bool {
        let shown = rules::condition(node).map(|condition| condition.status.as_str());
        shown == self.state().map(|state| state.status().as_str())
    }

    /// Whether this report has another key than the one that `node` shows.
    fn replaces_key_of(&self, node: &Node) -> bool {
        let shown = rules::announcement(node).map(|published| published.public_key);
        let own = self.announcement.as_ref().map(|own| &own.public_key);
        shown.as_ref() != own
    }

    /// The strategic merge patch that makes `node` show this report.
    pub(super) fn patch(&self, node: &Node, now: jiff::Timestamp) -> Value {
        let announcement = self.announcement.as_ref().map(|own| json!(own).to_string());
        let problems = (!self.problems.is_empty()).then(|| json!(self.problems).to_string());
        let mut annotations =
            json!({rules::ANNOTATION: announcement, rules::PROBLEMS_ANNOTATION: problems});
        if self.replaces_key_of(node) {
            annotations[rules::ROTATE_ANNOTATION] = Value::Null;
        }
        let mut condition = json!({"type": rules::CONDITION});
        if let Some((state, message)) = &self.condition {
            condition["status"] = json!(state.status());
            condition["reason"] = json!(state.reason());
            condition["message"] = json!(message);
            condition["lastHeartbeatTime"] = json!(Time(now));
            if !self.has_status_of(node) {
                condition["lastTransitionTime"] = json!(Time(now));
            }
        } else {
            condition["$patch"] = json!("delete");
        }
        json!({"metadata": {"annotations": annotations}, "status": {"conditions": [condition]}})
    }

    /// The type, reason and message of each event for the change from the report `old` to this one. `node` is the Node
    /// before the change.
    pub(super) fn events(&self, old: &Self, node: &Node) -> Vec<(EventKind, &'static str, String)> {
        let mut events = Vec::new();
        match &self.condition {
            // An agent that restarts on a node that stays encrypted has nothing new to say.
            Some((State::Encrypted, _)) if self.has_status_of(node) => {}
            Some((State::Failed, message)) if self.condition != old.condition => {
                events.push((EventKind::Warning, State::Failed.reason(), message.clone()));
            }
            Some((state, message)) if self.state() != old.state() => {
                events.push((EventKind::Normal, state.reason(), message.clone()));
            }
            _ => {}
        }
        if let Some(own) = self
            .announcement
            .as_ref()
            .filter(|_| self.replaces_key_of(node))
            && node.metadata.annotation(rules::ROTATE_ANNOTATION).is_some()
        {
            let message = format!("the node's WireGuard key is now {}", own.public_key);
            events.push((EventKind::Normal, "WireGuardKeyRotated", message));
        }
        for problem in &self.problems {
            if !old.problems.contains(problem) {
                events.push((
                    EventKind::Warning,
                    problem.cause.reason(),
                    problem.to_string(),
                ));
            }
        }
        events
    }
}
