//! The fields of a `KubeSchedulerConfiguration` that concern the process and not the placement of pods. Only
//! `leaderElection` has an effect. The others are validated as in upstream, and give a warning.

use std::time::Duration;

use corten_api::field::Path;
use corten_client::leader::LeaderConfig;
use serde::Deserialize;

use super::{File, Problems};

/// The only kind of lock that kube-scheduler still has.
const LEASES: &str = "leases";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct LeaderElection {
    leader_elect: Option<bool>,
    lease_duration: Option<String>,
    renew_deadline: Option<String>,
    retry_period: Option<String>,
    resource_lock: String,
    resource_name: String,
    resource_namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ClientConnection {
    kubeconfig: String,
    accept_content_types: String,
    content_type: String,
    qps: f32,
    burst: i32,
}

/// The election on the Lease `kube-system/kube-scheduler` with upstream's timing, without an identity.
pub(super) fn default_election() -> LeaderConfig {
    LeaderConfig::new("kube-scheduler", "")
}

impl LeaderElection {
    /// The settings of the election, without an identity. `None` if the file turns the election off.
    pub(super) fn read(&self, problems: &mut Problems) -> Option<LeaderConfig> {
        let path = Path::new("leaderElection");
        let is_on = self.leader_elect != Some(false);
        let mut election = default_election();
        for (key, text, setting) in [
            (
                "leaseDuration",
                &self.lease_duration,
                &mut election.lease_duration,
            ),
            (
                "renewDeadline",
                &self.renew_deadline,
                &mut election.renew_deadline,
            ),
            (
                "retryPeriod",
                &self.retry_period,
                &mut election.retry_period,
            ),
        ] {
            let at = path.child(key);
            let Some(text) = text else { continue };
            match problems.duration(&at, text) {
                Some(duration) if duration.is_positive() => *setting = duration.unsigned_abs(),
                Some(duration) if duration.is_negative() && is_on => {
                    problems
                        .invalid
                        .invalid(&at, text.as_str(), "must be positive");
                }
                // A duration of zero stands for the default.
                _ => {}
            }
        }
        if !is_on {
            let message = "every replica schedules, which overfills nodes unless there is only one";
            problems.warn(&path.child("leaderElect"), message);
            return None;
        }
        check_timing(&election, &path, problems);
        if !self.resource_lock.is_empty() && self.resource_lock != LEASES {
            let at = path.child("resourceLock");
            problems
                .invalid
                .not_supported(&at, &self.resource_lock, &[LEASES]);
        }
        if !self.resource_name.is_empty() {
            election.name.clone_from(&self.resource_name);
        }
        if !self.resource_namespace.is_empty() {
            election.namespace.clone_from(&self.resource_namespace);
        }
        Some(election)
    }
}

fn check_timing(election: &LeaderConfig, path: &Path<'_>, problems: &mut Problems) {
    let lease_duration = path.child("leaseDuration");
    if election.lease_duration <= election.renew_deadline {
        let detail = "must be longer than renewDeadline";
        problems
            .invalid
            .invalid_without_value(&lease_duration, detail);
    } else if election.lease_duration < Duration::from_secs(1) {
        // A Lease holds its duration in whole seconds, and the API server refuses 0.
        problems.unsupported(&lease_duration, "a Lease of less than a second");
    }
    // Upstream checks this only when its election starts (`k8s.io/client-go/tools/leaderelection`).
    if election.renew_deadline <= election.retry_period.mul_f64(1.2) {
        let detail = "must be longer than 1.2 times retryPeriod";
        problems
            .invalid
            .invalid_without_value(&path.child("renewDeadline"), detail);
    }
}

/// Validates the fields that have no effect in Corten, and warns of those that the file has.
pub(super) fn check_unused(file: &File, problems: &mut Problems) {
    if let Some(connection) = &file.client_connection {
        problems.within(
            &Path::new("clientConnection.burst"),
            connection.burst,
            0..=i64::MAX,
        );
    }
    if let Some(parallelism) = file.parallelism {
        problems.within(&Path::new("parallelism"), parallelism, 1..=i64::MAX);
    }
    for (key, is_given) in [
        ("clientConnection", file.client_connection.is_some()),
        ("parallelism", file.parallelism.is_some()),
        ("enableProfiling", file.enable_profiling.is_some()),
        (
            "enableContentionProfiling",
            file.enable_contention_profiling.is_some(),
        ),
        (
            "delayCacheUntilActive",
            file.delay_cache_until_active.is_some(),
        ),
    ] {
        if is_given {
            problems.warn(&Path::new(key), "has no effect in Corten");
        }
    }
}
