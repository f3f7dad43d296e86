//! Selects the finished Jobs that the CronJob controller deletes: the oldest Jobs beyond a CronJob's history limits.

use std::sync::Arc;

use corten_api::rules::clock::is_in_future;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJobSpec, Job};

use crate::job::finished;

pub(super) fn excess_objects<'a>(
    spec: &CronJobSpec,
    jobs: &'a [Arc<Job>],
    now: Timestamp,
) -> Vec<&'a Job> {
    let limits = [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ];
    let mut going = Vec::new();
    for (how, limit) in limits {
        let Some(limit) = limit.map(|limit| usize::try_from(limit).unwrap_or(0)) else {
            continue;
        };
        let ended = |job: &Job| finished(job).is_some_and(|condition| condition.type_ == how);
        let mut over: Vec<&Job> = jobs
            .iter()
            .map(AsRef::as_ref)
            .filter(|job| ended(job))
            .collect();
        over.sort_by_key(|job| {
            let status = job.status.as_ref();
            let started = status.and_then(|status| status.start_time.as_ref());
            // A Job that never started sorts as the newest. A Job that is dated in the future sorts as the oldest,
            // because it would otherwise displace every Job that has run since the clock was corrected.
            (
                started.is_none(),
                started
                    .map(|time| time.0)
                    .filter(|time| !is_in_future(*time, now)),
                &job.metadata.name,
            )
        });
        let excess = over.len().saturating_sub(limit);
        let old = over.into_iter().take(excess);
        // A terminating Job needs no second delete.
        going.extend(old.filter(|job| job.metadata.deletion_timestamp.is_none()));
    }
    going
}
