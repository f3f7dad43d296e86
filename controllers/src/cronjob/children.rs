//! Derives a CronJob's `active`, `lastScheduleTime` and `lastSuccessfulTime` from its Jobs.

use std::collections::HashSet;

use corten_api::rules::MetaExt;
use corten_api::rules::clock::is_in_future;
use corten_client::events::EventKind;
use corten_client::object::reference;
use jiff::SignedDuration;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{Run, job};
use crate::job::finished;

/// How far in the future a Job's scheduled time may lie and still be recorded in the CronJob's status. The clock of the
/// previous leader may have been ahead.
const AHEAD_MAX: SignedDuration = SignedDuration::from_secs(60);

impl Run<'_> {
    pub(super) fn follow_jobs(&mut self) {
        let listed = self.status.active.iter().flatten();
        let listed: HashSet<Option<String>> = listed.map(|held| held.uid.clone()).collect();
        let mut ended = HashSet::new();
        for job in &self.view.jobs {
            let known = listed.contains(&job.metadata.uid);
            match finished(job) {
                Some(condition) => {
                    if known {
                        let name = job.metadata.name();
                        let how = &condition.type_;
                        let message = format!("Saw completed job: {name}, condition: {how}");
                        ended.insert(job.metadata.uid.clone());
                        self.record_event(EventKind::Normal, "SawCompletedJob", message);
                    }
                    if condition.type_ == "Complete" {
                        self.record_success(job);
                    }
                }
                None if !known => self.find(job),
                None => {}
            }
            if !known {
                self.record_schedule(job);
            }
        }
        let active = self.status.active.get_or_insert_default();
        active.retain(|held| !ended.contains(&held.uid));
        self.drop_missing_jobs();
    }

    /// Handles a running Job of the CronJob that is not in `status.active`. A Job that the controller has just created
    /// is added to that list. A Job that another client created causes an `UnexpectedJob` warning.
    fn find(&mut self, job: &Job) {
        if job.metadata.deletion_timestamp.is_some() {
            return; // replaced, or deleted by someone
        }
        if job::scheduled(self.cron_job, job).is_some() {
            let active = self.status.active.get_or_insert_default();
            active.push(reference(job));
            return;
        }
        let name = job.metadata.name();
        let message = format!("Saw a job that the controller did not create or forgot: {name}");
        self.warn("UnexpectedJob", message);
    }

    fn record_success(&mut self, job: &Job) {
        let status = job.status.as_ref();
        let completed = status.and_then(|status| status.completion_time.clone());
        let completed = completed.filter(|time| !is_in_future(time.0, self.now));
        // `None` compares as less than every time, so `max` keeps the latest completion time that is known.
        let last = &mut self.status.last_successful_time;
        *last = last.take().max(completed);
    }

    /// Advances `status.lastScheduleTime` to the scheduled time in the Job's annotation. Anybody who may create Jobs
    /// can write that annotation, so only a time that could have been due counts.
    fn record_schedule(&mut self, job: &Job) {
        let created = self.cron_job.metadata.creation_timestamp.as_ref();
        let earliest = self.status.last_schedule_time.as_ref().or(created);
        let time = job::scheduled(self.cron_job, job).filter(|time| {
            earliest.is_none_or(|earliest| earliest.0 <= *time)
                && time.duration_since(self.now) <= AHEAD_MAX
        });
        if let Some(time) = time {
            self.status.last_schedule_time = Some(Time(time));
        }
    }

    /// Removes deleted Jobs from `status.active`.
    fn drop_missing_jobs(&mut self) {
        let active = self.status.active.take().unwrap_or_default();
        let there: HashSet<_> = self.view.jobs.iter().map(|job| &job.metadata.uid).collect();
        let (kept, missing): (Vec<_>, Vec<_>) =
            active.into_iter().partition(|job| there.contains(&job.uid));
        self.status.active = Some(kept);
        for job in missing {
            let name = job.name.unwrap_or_default();
            let message = format!("Active job went missing: {name}");
            self.record_event(EventKind::Normal, "MissingJob", message);
        }
    }
}
