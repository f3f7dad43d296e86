//! The data of `corten status`: one row for each host, from its Node and from the reports that its daemon puts there.
//!
//! Invariant: a report that is no longer refreshed is marked as stale, and a worker is not believed about backups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_api::rules::MetaExt;
use corten_api::rules::keys::HOST_REPORT;
use corten_api::rules::node::{CONTROL_PLANE, host_addresses, is_ready};
use corten_client::Client;
use corten_client::options::ListOptions;
use corten_why::host::{HostHealth, is_silent};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde::Serialize;

use crate::host::config::Installation;
use crate::host::health::Survey;
use crate::host::health::node::why_not_ready;
use crate::host::units::Unit;
use crate::host::{certificates, probe};
use crate::rollout::{gates, report};
use crate::upgrade::state::{ORDER, Report};

/// How long `corten status` waits for the list of Nodes, before it shows only what its own host knows.
const API_TIMEOUT: Duration = Duration::from_secs(15);

/// One host in the table of `corten status`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// The name of the host's Node.
    pub name: String,
    /// The host's first internal IP address.
    pub address: Option<String>,
    /// Whether the host runs the control plane.
    pub is_server: bool,
    /// The state of the host's Node.
    pub state: NodeState,
    /// Why the Node is not ready.
    pub message: Option<String>,
    /// Whether the host's daemon has stopped reporting, so that the following fields may be out of date.
    pub is_stale: bool,
    /// The host's disks, clock and problems. Empty if its daemon does not report them, as in Corten 0.2.
    #[serde(flatten)]
    pub health: HostHealth,
    /// When the first of the host's certificates expires.
    pub certificates_expire: Option<Timestamp>,
    /// When the last successful backup of a server began.
    pub last_backup: Option<Timestamp>,
    /// The releases that the host's units start from. There are two in the middle of an upgrade.
    pub releases: BTreeSet<String>,
    /// Sentences on how the host's settings differ from the cluster's.
    pub settings_differences: Vec<String>,
}

/// What the `Ready` condition of a Node says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum NodeState {
    /// The node runs pods.
    Ready,
    /// The node's agent reports that it cannot run pods.
    NotReady,
    /// The node's agent does not report, or the Node cannot be read.
    #[default]
    Unknown,
}

/// Lists the Nodes. One that cannot be decoded is left out, because a worker writes its own Node.
pub async fn nodes(client: &Client) -> Result<Vec<Node>> {
    let all = ListOptions::default();
    let listing = tokio::time::timeout(API_TIMEOUT, client.list_readable::<Node>(&all));
    Ok(listing.await.context("no response")??)
}

impl Host {
    /// The row for `node`, as its reports describe the host at `now`.
    pub fn of(node: &Node, now: Timestamp) -> Self {
        let is_server = node.metadata.label(CONTROL_PLANE).is_some();
        let health = HostHealth::of(node);
        let report: Option<Report> = report::read(node, HOST_REPORT);
        let is_stale = match &health {
            Some(health) => health.is_stale(node, now),
            None => report.is_some() && is_silent(node),
        };
        let report = report.unwrap_or_default();
        let releases = ORDER
            .iter()
            .filter_map(|unit| report.units.get(unit.name()));
        let mut releases = BTreeSet::from_iter(releases.map(ToString::to_string));
        let status = node.status.as_ref();
        // A node without a host daemon, such as that of `corten up` or a kubelet, names only its Kubernetes version.
        if releases.is_empty() {
            let info = status.and_then(|status| status.node_info.as_ref());
            releases.extend(info.map(|info| format!("{:.40}", info.kubelet_version)));
        }
        Self {
            name: node.metadata.name().to_owned(),
            address: host_addresses(node).first().map(ToString::to_string),
            is_server,
            state: if is_ready(node) {
                NodeState::Ready
            } else if is_silent(node) {
                NodeState::Unknown
            } else {
                NodeState::NotReady
            },
            message: why_not_ready(node).filter(|message| !message.is_empty()),
            is_stale,
            health: health.unwrap_or_default(),
            certificates_expire: report.certificates_expire,
            last_backup: report.last_backup.filter(|_| is_server),
            releases,
            settings_differences: Vec::new(),
        }
    }

    /// Replaces what this row has from the host's reports by what the host itself knows now. `survey` must be of the
    /// host on which this process runs.
    pub async fn update(&mut self, installation: &Installation, survey: &Survey) {
        self.name.clone_from(&installation.host.name);
        self.address = Some(installation.host.ip.to_string());
        self.is_server = installation.is_server();
        self.is_stale = false;
        self.health = survey.health(Timestamp::now());
        let expiries = certificates::expiries(installation).into_iter();
        self.certificates_expire = expiries.map(|(_, time)| time).min();
        let releases = survey.units.iter().map(|unit| unit.release.clone());
        self.releases = releases.flatten().collect();
        let metrics = probe::get(installation, Unit::Host, "/metrics").await;
        let last_backup = gates::last_backup(&metrics.unwrap_or_default());
        self.last_backup = last_backup.or(self.last_backup);
    }
}

#[cfg(test)]
mod tests {
    use corten_why::host::HOST_HEALTH;
    use serde_json::json;

    use super::*;

    fn worker(ready: &str, health: &serde_json::Value) -> Host {
        let report = json!({"units": {"host": "0.2.0", "other": "9.9.9"}, "lastBackup": "2026-01-01T11:00:00Z"});
        let annotations = json!({HOST_REPORT: report.to_string(), HOST_HEALTH: health.to_string()});
        let node = json!({"metadata": {"name": "w1", "annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        Host::of(&serde_json::from_value(node).unwrap(), now)
    }

    #[test]
    fn a_report_is_stale_once_its_daemon_is_silent() {
        let problem = json!([{"kind": "UnitNotReady", "message": "node-agent is stopped"}]);
        for (ready, time, problems, is_stale) in [
            ("True", "11:46", json!([]), false),
            ("True", "11:44", json!([]), true),
            ("Unknown", "11:59", json!([]), true),
            ("Unknown", "11:59", problem.clone(), false),
            ("Unknown", "11:56", problem, true),
        ] {
            let health =
                json!({"reportedAt": format!("2026-01-01T{time}:00Z"), "problems": problems});
            assert_eq!(
                worker(ready, &health).is_stale,
                is_stale,
                "{ready} {health}"
            );
        }
        assert!(worker("Unknown", &json!("not a report")).is_stale);
    }

    #[test]
    fn a_worker_is_believed_only_about_itself_and_within_limits() {
        let mut problems = vec![json!({"kind": "StoreFull", "message": "forged"})];
        problems.resize(
            100,
            json!({"kind": "OfALaterRelease", "message": "\u{1b}".repeat(10_000)}),
        );
        let host = worker("True", &json!({"problems": problems}));
        assert_eq!(host.last_backup, None);
        assert_eq!(Vec::from_iter(host.releases), ["0.2.0"]);
        assert_eq!(host.health.problems.len(), 16);
        for problem in host.health.problems {
            assert_eq!(problem.message, "\\u001b".repeat(400));
        }
    }
}
