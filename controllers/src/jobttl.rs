//! TTL-after-finished controller: watches Jobs, and deletes them `ttlSecondsAfterFinished` after they finish.

use std::sync::Arc;
use std::time::Duration;

use corten_client::ObjectName;
use corten_client::cache::{Cache, Caches, Change};
use corten_client::options::{DeleteOptions, Propagation};
use corten_client::runner::{Action, Controller, Plan};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;

use crate::future_times::FutureTimes;
use crate::job::finished;
use crate::starter::Starter;

/// The controller that deletes finished Jobs when their `ttlSecondsAfterFinished` expires.
pub struct JobTtl {
    /// All Jobs.
    pub jobs: Cache<Job>,
    /// When the controller first saw each finish time that lies in the future.
    pub future_times: FutureTimes,
}

pub(crate) fn start(caches: &Caches, starter: &mut Starter) {
    let controller = JobTtl {
        jobs: caches.of(),
        future_times: FutureTimes::default(),
    };
    let runner = starter
        .runner(controller)
        .watch(&caches.of::<Job>(), JobTtl::of_job);
    starter.spawn(runner);
}

impl JobTtl {
    /// Enqueues a finished Job that has a TTL.
    pub fn of_job(&self, change: &Change<Job>) -> Vec<ObjectName> {
        let job = change.object();
        let due = !change.is_removed() && due(job, std::convert::identity).is_some();
        due.then(|| ObjectName::of(&**job)).into_iter().collect()
    }
}

/// When the Job's TTL expires. `correct` gives the true time for the Job's stored finish time.
fn due(job: &Job, correct: impl Fn(Timestamp) -> Timestamp) -> Option<Timestamp> {
    if job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let seconds = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let ended = finished(job)?.last_transition_time.as_ref()?.0;
    correct(ended)
        .checked_add(SignedDuration::from_secs(i64::from(seconds)))
        .ok()
}

impl Controller for JobTtl {
    type Key = ObjectName;
    type View = Option<Arc<Job>>;

    fn name(&self) -> &'static str {
        "ttl-after-finished-controller"
    }

    fn view(&self, key: &ObjectName) -> Option<Arc<Job>> {
        self.jobs.get_named(key)
    }

    fn plan(&self, job: &Option<Arc<Job>>, now: Timestamp) -> Plan {
        let correct = |stored| self.future_times.corrected(stored, now);
        let Some((job, due)) = job.as_ref().and_then(|job| Some((job, due(job, correct)?))) else {
            return Plan::nothing();
        };
        let mut plan = Plan::nothing();
        match Duration::try_from(due.duration_since(now)) {
            Ok(left) if !left.is_zero() => plan.requeue(left),
            _ => {
                // The `resourceVersion` precondition makes the deletion fail if the Job's TTL was extended in the
                // meantime.
                let options = DeleteOptions {
                    resource_version: job.metadata.resource_version.clone(),
                    propagation: Some(Propagation::Foreground),
                    ..DeleteOptions::default()
                };
                plan.push(Action::delete_with(&**job, options));
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::ConditionStatus;
    use corten_client::cache::CacheOptions;
    use serde_json::{Value, json};

    use super::*;

    fn plan(ttl: Value, condition: Value, deleting: Value) -> Plan {
        let job: Job = serde_json::from_value(json!({
            "metadata": {"name": "j", "namespace": "d", "uid": "u", "resourceVersion": "7", "deletionTimestamp": deleting},
            "spec": {"ttlSecondsAfterFinished": ttl, "template": {}},
            "status": {"conditions": [condition]},
        }))
        .expect("job");
        let controller = JobTtl {
            jobs: Cache::fixed([job], CacheOptions::all()),
            future_times: FutureTimes::default(),
        };
        let view = controller.view(&ObjectName::new("d", "j"));
        controller.plan(&view, "2026-01-01T00:01:00Z".parse().expect("time"))
    }

    #[test]
    fn a_job_is_deleted_when_its_ttl_expires() {
        let ended = |kind: &str, second: u8| json!({"type": kind, "status": ConditionStatus::True, "lastTransitionTime": format!("2026-01-01T00:00:{second:02}Z")});
        let none = Value::Null;
        let now = json!("2026-01-01T00:00:50Z");
        let ahead = json!({"type": "Complete", "status": ConditionStatus::True, "lastTransitionTime": "2036-01-01T00:00:00Z"});
        let cases = [
            // A clock that was ten years ahead has dated this Job.
            (json!(30), ahead, none.clone(), "30s"),
            (json!(30), ended("Complete", 10), none.clone(), "delete"),
            (json!(30), ended("Failed", 30), none.clone(), "delete"),
            (json!(0), ended("Complete", 59), none.clone(), "delete"),
            (json!(30), ended("Complete", 40), none.clone(), "10s"),
            (json!(30), ended("Suspended", 10), none.clone(), ""),
            (none.clone(), ended("Complete", 10), none, ""),
            (json!(30), ended("Complete", 10), now, ""),
        ];
        for (ttl, condition, deleting, expected) in cases {
            let plan = plan(ttl, condition.clone(), deleting);
            let words = match (plan.actions.as_slice(), plan.requeue_after) {
                ([Action::Delete { options, .. }], None) => {
                    assert_eq!(options.uid.as_deref(), Some("u"));
                    assert_eq!(options.resource_version.as_deref(), Some("7"));
                    assert_eq!(options.propagation, Some(Propagation::Foreground));
                    "delete".to_owned()
                }
                ([], Some(after)) => format!("{}s", after.as_secs()),
                ([], None) => String::new(),
                other => panic!("{other:?}"),
            };
            assert_eq!(words, expected, "{condition}");
        }
    }
}
