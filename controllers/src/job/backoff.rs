//! Back-off before a Job replaces failed pods: ten seconds, doubling up to ten minutes. A succeeded pod resets it.
//!
//! Failures are kept in memory because failed pods may be deleted. After a restart they are rebuilt from the remaining
//! pods.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use corten_api::rules::MetaExt;
use corten_api::rules::clock::is_in_future;
use corten_api::rules::{self, ConditionStatus};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use parking_lot::Mutex;

use crate::future_times::FutureTimes;

/// How long a Job waits before it replaces a pod after its first failure. The value is upstream's
/// (`pkg/controller/job/job_controller.go`).
const BACKOFF_INITIAL: Duration = Duration::from_secs(10);
/// The longest that a Job waits before it replaces a failed pod. The value is upstream's
/// (`pkg/controller/job/job_controller.go`).
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// How many consecutive pod failures are remembered for one Job. With this many, the back-off has already reached its
/// maximum.
const KEPT: usize = 8;

/// The consecutive failures of one Job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The finish time and UID of each pod that has failed since the Job's last successful pod. The UID keeps a pod
    /// from being counted twice.
    failed: BTreeSet<(Timestamp, String)>,
    succeeded: Option<Timestamp>,
}

impl Record {
    /// Adds a Job's `failed` and `succeeded` pods to the record. A success drops the failures before it. Recording the
    /// same pods again changes nothing. `correct` gives the true time for a pod's stored finish time.
    pub(super) fn note<'a>(
        &mut self,
        failed: impl Iterator<Item = &'a Pod>,
        succeeded: impl Iterator<Item = &'a Pod>,
        correct: impl Fn(Timestamp) -> Timestamp,
    ) {
        // The recorded times are corrected too, because the clock may have been set back since they were recorded.
        let recorded = std::mem::take(&mut self.failed).into_iter();
        self.failed = recorded.map(|(at, uid)| (correct(at), uid)).collect();
        self.succeeded = self.succeeded.map(&correct);
        let ended = |pod: &Pod| correct(ended(pod));
        let failed: HashMap<&str, Timestamp> =
            failed.map(|pod| (pod.metadata.uid(), ended(pod))).collect();
        // Replace the entries of pods that are already recorded, because a later pod status may have a more exact
        // finish time.
        self.failed
            .retain(|(_, known)| !failed.contains_key(known.as_str()));
        self.failed
            .extend(failed.into_iter().map(|(uid, at)| (at, uid.to_owned())));
        self.succeeded = succeeded.map(ended).max().max(self.succeeded);
        let succeeded = self.succeeded;
        self.failed
            .retain(|(at, _)| succeeded.is_none_or(|succeeded| *at > succeeded));
        while self.failed.len() > KEPT {
            self.failed.pop_first();
        }
    }

    /// The back-off that remains at `now` before the Job may replace failed pods. Zero if no failure is recorded.
    pub(super) fn remaining(&self, now: Timestamp) -> Duration {
        let last = self.failed.last().map(|(at, _)| *at);
        last.map_or(Duration::ZERO, |last| wait(self.failed.len(), last, now))
    }
}

/// The back-off that remains at `now` after `failures` consecutive pod failures, the latest of which happened at
/// `last`.
pub(super) fn wait(failures: usize, last: Timestamp, now: Timestamp) -> Duration {
    let doublings = u32::try_from(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    let factor = 2_u32.saturating_pow(doublings);
    let whole = BACKOFF_INITIAL.saturating_mul(factor).min(BACKOFF_MAX);
    match Duration::try_from(now.duration_since(last)) {
        Ok(passed) => whole.saturating_sub(passed),
        // Waiting for a time from a wrong clock could stop the Job for years.
        Err(_) if is_in_future(last, now) => Duration::ZERO,
        Err(_) => whole, // the clock of the node is a little ahead of ours
    }
}

/// The recent pod failures of all Jobs, by the Job's UID, for computing their back-off. An entry is removed when its
/// Job is deleted or finishes.
#[derive(Debug, Default)]
pub struct Failures {
    records: Mutex<HashMap<String, Record>>,
    /// When the controller first saw each finish time of a pod that lies in the future.
    pub(super) future_times: FutureTimes,
}

impl Failures {
    /// Updates a Job's record and returns a copy.
    pub(super) fn update(&self, job: &str, note: impl FnOnce(&mut Record)) -> Record {
        let mut records = self.records.lock();
        let record = records.entry(job.to_owned()).or_default();
        note(record);
        let known = record.clone();
        if known == Record::default() {
            records.remove(job);
        }
        known
    }

    pub(super) fn forget(&self, job: &str) {
        self.records.lock().remove(job);
    }
}

/// When a pod finished. This is the time at which its last container terminated. If that is unknown, the fallbacks are
/// the last transition of its Ready condition, its deletion time, and its creation time.
pub(super) fn ended(pod: &Pod) -> Timestamp {
    by_containers(pod)
        .or_else(|| by_readiness(pod))
        .or_else(|| by_deletion(pod))
        .or_else(|| Some(pod.metadata.creation_timestamp.as_ref()?.0))
        .unwrap_or(Timestamp::UNIX_EPOCH)
}

/// When the pod's last container terminated, or `None` if one has not terminated. Sidecars are included, because they
/// stop after the regular containers.
fn by_containers(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let inits = pod.spec.iter().flat_map(|spec| &spec.init_containers);
    let sidecars: BTreeSet<&str> = inits
        .flatten()
        .filter(|container| rules::pod::is_sidecar(container))
        .map(|container| container.name.as_str())
        .collect();
    let end = |status: &ContainerStatus| {
        let ended = status.state.as_ref()?.terminated.as_ref()?;
        ended.finished_at.as_ref().map(|at| at.0)
    };
    let inits = status.init_container_statuses.iter().flatten();
    let sidecars = inits.filter(|status| sidecars.contains(status.name.as_str()));
    let all = status.container_statuses.iter().flatten().chain(sidecars);
    let ends: Option<Vec<Timestamp>> = all.map(end).collect();
    ends?.into_iter().max()
}

fn by_readiness(pod: &Pod) -> Option<Timestamp> {
    let ready = rules::pod::condition(pod, "Ready")
        .filter(|ready| ready.status == ConditionStatus::False)?;
    ready.last_transition_time.as_ref().map(|at| at.0)
}

fn by_deletion(pod: &Pod) -> Option<Timestamp> {
    let due = pod.metadata.deletion_timestamp.as_ref()?.0;
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    due.checked_sub(jiff::SignedDuration::from_secs(grace)).ok()
}

#[cfg(test)]
mod tests {
    use std::convert::identity;

    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, ended: &str) -> Pod {
        let state = json!({"terminated": {"exitCode": 1, "finishedAt": ended}});
        let statuses = json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
        serde_json::from_value(json!({
            "metadata": {"name": name, "uid": name}, "spec": {"containers": []},
            "status": {"containerStatuses": statuses},
        }))
        .expect("pod")
    }

    fn at(text: &str) -> Timestamp {
        text.parse().expect("time")
    }

    #[test]
    fn waits_double_up_to_ten_minutes() {
        let now = at("2026-01-01T00:00:00Z");
        let waits: Vec<u64> = (1..10).map(|n| wait(n, now, now).as_secs()).collect();
        assert_eq!(waits, [10, 20, 40, 80, 160, 320, 600, 600, 600]);
        let later = at("2026-01-01T00:00:08Z");
        assert_eq!(wait(1, now, later), Duration::from_secs(2));
        assert_eq!(wait(1, now, at("2026-01-01T00:00:11Z")), Duration::ZERO);
        // A pod's failure time may lie in the future if its node's clock is ahead. In that case the whole back-off
        // remains, but no more.
        assert_eq!(wait(1, later, now), Duration::from_secs(10));
    }

    #[test]
    fn a_success_resets_back_off_and_a_deleted_pod_still_counts() {
        let mut record = Record::default();
        let a = pod("a", "2026-01-01T00:00:00Z");
        let b = pod("b", "2026-01-01T00:01:00Z");
        record.note([&a].into_iter(), std::iter::empty(), identity);
        record.note([&b].into_iter(), std::iter::empty(), identity);
        record.note([&b].into_iter(), std::iter::empty(), identity);
        let now = at("2026-01-01T00:01:05Z");
        assert_eq!(record.remaining(now), Duration::from_secs(15));
        let success = pod("c", "2026-01-01T00:00:30Z");
        record.note(std::iter::empty(), [&success].into_iter(), identity);
        assert_eq!(record.remaining(now), Duration::from_secs(5));
        record.note([&a, &b].into_iter(), std::iter::empty(), identity);
        assert_eq!(record.remaining(now), Duration::from_secs(5), "a is over");
    }

    #[test]
    fn pods_dated_in_the_future_neither_stop_a_job_nor_end_its_back_off() {
        let future_times = FutureTimes::default();
        let mut record = Record::default();
        let mut remaining = |failed: &[&Pod], succeeded: &[&Pod], now: &str| {
            let correct = |stored| future_times.corrected(stored, at(now));
            record.note(failed.iter().copied(), succeeded.iter().copied(), correct);
            record.remaining(at(now)).as_secs()
        };
        let ahead = pod("a", "2036-01-01T00:00:00Z");
        assert_eq!(remaining(&[&ahead], &[], "2026-01-01T00:00:00Z"), 10);
        assert_eq!(remaining(&[&ahead], &[], "2026-01-01T00:00:10Z"), 0);
        let success = pod("b", "2036-01-01T00:01:00Z");
        assert_eq!(remaining(&[], &[&success], "2026-01-01T00:01:00Z"), 0);
        let later = pod("c", "2026-01-01T00:02:00Z");
        assert_eq!(
            remaining(&[&later], &[&success], "2026-01-01T00:02:00Z"),
            10
        );
        let now = at("2026-01-01T00:00:00Z");
        assert_eq!(wait(1, ended(&ahead), now), Duration::ZERO);
    }

    #[test]
    fn the_end_of_a_pod_is_found() {
        let pod = |status: Value, metadata: Value| -> Pod {
            let object =
                json!({"metadata": metadata, "spec": {"containers": []}, "status": status});
            serde_json::from_value(object).expect("pod")
        };
        let running = json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": {"running": {}}}]);
        let unready = json!([{"type": "Ready", "status": ConditionStatus::False, "lastTransitionTime": "2026-01-01T00:00:03Z"}]);
        let going =
            json!({"deletionTimestamp": "2026-01-01T00:00:34Z", "deletionGracePeriodSeconds": 30});
        let cases = [
            (
                pod(
                    json!({"containerStatuses": running, "conditions": unready}),
                    going.clone(),
                ),
                3,
            ),
            (pod(json!({}), going), 4),
            (
                pod(
                    json!({}),
                    json!({"creationTimestamp": "2026-01-01T00:00:05Z"}),
                ),
                5,
            ),
        ];
        for (pod, second) in cases {
            let expected = format!("2026-01-01T00:00:0{second}Z");
            assert_eq!(ended(&pod).to_string(), expected);
        }
    }
}
