//! Writes the scheduler's conditions and events for unschedulable pods and for PodGroups, and deletes preemption
//! victims. It runs concurrently with the event loop, from a bounded queue in which namespaces take turns. When a
//! namespace has filled the queue its report is dropped, and the next scheduling attempt repeats it.

use std::sync::Arc;

use corten_api::rules::pod::SCHEDULER_EVALUATION_COMPLETED;
use corten_api::rules::{ConditionStatus, MetaExt, conditions, pod_group};
use corten_base::clock;
use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::{FairChannel, Tenant};
use corten_client::cache::Cache;
use corten_client::events::EventKind;
use corten_client::options::{DeleteOptions, Patch};
use corten_client::{Client, Error, ObjectName};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::api::scheduling::v1beta1::PodGroup;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use serde_json::{Value, json};

use super::bind::reference;
use super::recorders::Recorders;
use super::{CachedPod, Caches};
use crate::core::pod::PodInfo;
use crate::core::preempt::resize::EVALUATED;

/// The most status reports that can wait in the scheduler's queue. Each attempt for an unschedulable pod adds one.
const BACKLOG: usize = 16_384;
/// How many of the scheduler's status reports are written concurrently.
const AT_ONCE: usize = 32;

/// The `reason` in the condition of a pod or PodGroup that cannot be scheduled. `SCHEDULED` is the reason once a
/// PodGroup has been scheduled.
pub(super) const UNSCHEDULABLE: &str = "Unschedulable";
pub(super) const SCHEDULED: &str = "Scheduled";

/// The status update and evictions for an unschedulable pod.
pub(super) struct Report {
    pub(super) pod: Arc<PodInfo>,
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// The node to write to the pod's `status.nominatedNodeName`, if preemption has chosen one.
    pub(super) nominated: Option<String>,
    /// Whether to clear the pod's previous nomination.
    pub(super) gives_up: bool,
    /// The pods to preempt.
    pub(super) victims: Vec<Arc<PodInfo>>,
    /// The UID of the PodGroup that preempts the victims. `None` if the pod preempts on its own.
    pub(super) gang: Option<String>,
    /// Whether the pod's `PodScheduled` condition stays as it is, because it has this message and the pod's
    /// generation already, or a ResourceClaim of the pod is missing.
    pub(super) keeps_condition: bool,
}

/// An update of a PodGroup's scheduled condition.
pub(super) struct GroupReport {
    pub(super) name: ObjectName,
    pub(super) uid: String,
    /// The reason of the PodGroup's condition. The condition is true if this is [`SCHEDULED`].
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Report {
    /// Whether the report needs a write of the pod's status. If not, only the event is repeated.
    pub(super) fn changes_status(&self) -> bool {
        !self.keeps_condition || self.gives_up || self.nominated.is_some()
    }
}

enum Job {
    NoFit(Report),
    /// A report about a deferred resize. The pod's status is not written, and `nominated` is the node that it runs on.
    NoRoomToResize(Report),
    ResizeFits(Arc<PodInfo>),
    Group(GroupReport),
    ClearNomination(Arc<PodInfo>),
}

/// The handle for queueing work to the task that writes the status of unschedulable pods and evicts preemption victims.
pub(super) struct Reporter {
    jobs: FairChannel<Job>,
}

struct Worker {
    client: Client,
    /// The pod cache, for detecting reports whose pod has been bound or recreated since.
    pods: Cache<CachedPod>,
    groups: Cache<PodGroup>,
    recorders: Recorders,
}

impl Reporter {
    pub(super) fn start(
        client: Client,
        caches: &Caches,
        recorders: Recorders,
        shutdown: &Shutdown,
    ) -> Self {
        let jobs = FairChannel::new(BACKLOG);
        let receiver = jobs.clone();
        let worker = Arc::new(Worker {
            client,
            pods: caches.pods.clone(),
            groups: caches.storage.caches.of(),
            recorders,
        });
        let shutdown = shutdown.clone();
        spawn("report", TaskKind::Background, async move {
            let jobs = futures::stream::unfold(receiver, |receiver| async move {
                Some((receiver.receive().await, receiver))
            });
            let all = jobs.for_each_concurrent(AT_ONCE, |job| {
                let worker = Arc::clone(&worker);
                async move { worker.carry_out(job).await }
            });
            tokio::select! {
                biased;
                () = shutdown.wait() => {}
                () = all => {}
            }
        });
        Self { jobs }
    }

    /// Queues a report. Returns false if the queue is full.
    pub(super) fn send(&self, report: Report) -> bool {
        let tenant = Tenant::of(&report.pod.namespace);
        self.jobs.try_send(&tenant, Job::NoFit(report))
    }

    /// Queues the event and the evictions for a deferred resize that does not fit, unless the queue is full.
    pub(super) fn send_for_resize(&self, report: Report) {
        let tenant = Tenant::of(&report.pod.namespace);
        let _ = self.jobs.try_send(&tenant, Job::NoRoomToResize(report));
    }

    /// Queues the condition which says that the pod's deferred resize fits, unless the queue is full.
    pub(super) fn send_resize_fits(&self, pod: &Arc<PodInfo>) {
        let job = Job::ResizeFits(Arc::clone(pod));
        let _ = self.jobs.try_send(&Tenant::of(&pod.namespace), job);
    }

    /// Queues the condition of a group, unless the queue is full.
    pub(super) fn send_for_group(&self, report: GroupReport) {
        let tenant = Tenant::of(&report.name.namespace);
        let _ = self.jobs.try_send(&tenant, Job::Group(report));
    }

    /// Clears the pod's `nominatedNodeName`.
    pub(super) fn clear_nomination(&self, pod: &Arc<PodInfo>) {
        // If the queue is full, the stale `nominatedNodeName` remains. That is harmless, because the field is only a
        // hint.
        let job = Job::ClearNomination(Arc::clone(pod));
        let _ = self.jobs.try_send(&Tenant::of(&pod.namespace), job);
    }
}

impl Worker {
    async fn carry_out(&self, job: Job) {
        match job {
            Job::ClearNomination(pod) => {
                self.patch(&pod, json!({"status": {"nominatedNodeName": null}}))
                    .await;
            }
            Job::Group(report) => self.set_group_condition(report).await,
            Job::NoFit(report) if self.is_late(&report.pod) => {
                let pod = report.pod.full_name();
                tracing::debug!(pod, "dropped a stale status update");
            }
            Job::NoFit(report) => {
                if report.changes_status() {
                    let old = self.conditions_of(&report.pod);
                    self.patch(&report.pod, unschedulable(&report, &old)).await;
                }
                self.announce_and_evict(&report).await;
            }
            Job::NoRoomToResize(report) => {
                if self.version_if_resizing(&report.pod).is_some() {
                    self.announce_and_evict(&report).await;
                }
            }
            Job::ResizeFits(pod) => {
                if let Some(version) = self.version_if_resizing(&pod) {
                    self.patch(&pod, resize_fits(&pod, &version)).await;
                }
            }
        }
    }

    /// Records the event that says why the pod of `report` does not fit, and evicts its victims.
    async fn announce_and_evict(&self, report: &Report) {
        self.recorders.of(&report.pod).record(
            reference(&report.pod),
            EventKind::Warning,
            "FailedScheduling",
            report.message.clone(),
        );
        // A victim that is already terminating is not evicted again, so it keeps its grace period and does not count as
        // a disruption.
        let evictions = report
            .victims
            .iter()
            .filter(|victim| !victim.terminating)
            .map(|victim| self.evict(victim, report));
        futures::future::join_all(evictions).await;
    }

    /// The pod's latest resourceVersion, if it still awaits room for the same resize as when its report was queued.
    fn version_if_resizing(&self, pod: &PodInfo) -> Option<String> {
        let cached = self.pods.get(&pod.namespace, &pod.name)?;
        let is_same = cached.info.uid == pod.uid && cached.info.generation == pod.generation;
        let version = cached.metadata.resource_version.clone();
        version.filter(|_| is_same && cached.info.awaits_room_to_resize())
    }

    async fn set_group_condition(&self, report: GroupReport) {
        let GroupReport {
            name,
            uid,
            reason,
            message,
        } = report;
        let Some(group) = self
            .groups
            .get_named(&name)
            .filter(|it| it.metadata.uid() == uid)
        else {
            return;
        };
        let old = pod_group::scheduled(&group);
        if old.is_some_and(|it| {
            it.status == ConditionStatus::True || (it.reason == reason && it.message == message)
        }) {
            return;
        }
        let new = Condition {
            type_: pod_group::SCHEDULED.to_owned(),
            status: ConditionStatus::from(reason == SCHEDULED).to_string(),
            reason: reason.to_owned(),
            message,
            last_transition_time: Time(now()),
            observed_generation: group.metadata.generation,
        };
        // The resourceVersion precondition keeps an outdated report from replacing a condition that has become `True`.
        let metadata = json!({"resourceVersion": group.metadata.resource_version});
        let patch = Patch::Strategic(
            json!({"metadata": metadata, "status": {"conditions": [conditions::succeed(old, new)]}}),
        );
        match self
            .client
            .patch_status::<PodGroup>(&name.namespace, &name.name, &patch)
            .await
        {
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict(_)) => {}
            Err(error) => {
                tracing::warn!(podgroup = %name, %error, "status of the PodGroup not written")
            }
        }
    }

    /// Sets the victim's DisruptionTarget condition, then deletes it gracefully.
    async fn evict(&self, victim: &Arc<PodInfo>, report: &Report) {
        let (kind, uid, node) = match &report.gang {
            // For a PodGroup the event says "cluster" instead of a node, because a group's victims can be on any node.
            // Upstream does the same (`pkg/scheduler/framework/preemption/podgrouppreemption.go`).
            Some(uid) => ("podgroup", uid, "cluster"),
            None => (
                "pod",
                &report.pod.uid,
                report.nominated.as_deref().unwrap_or_default(),
            ),
        };
        let condition = PodCondition {
            type_: "DisruptionTarget".to_owned(),
            status: ConditionStatus::True.to_string(),
            reason: Some(crate::core::pod::PREEMPTED.to_owned()),
            message: Some(format!(
                "{}: preempting to accommodate a higher priority {kind}",
                report.pod.scheduler_name
            )),
            last_transition_time: Some(Time(now())),
            observed_generation: Some(victim.generation),
            last_probe_time: None,
        };
        let condition = conditions::succeed(&self.conditions_of(victim), condition);
        // The victim is deleted only once its `DisruptionTarget` condition is written, because the preemptor waits only
        // for victims that have that condition. If the write fails, the preemptor tries again later.
        if !self
            .patch(victim, json!({"status": {"conditions": [condition]}}))
            .await
        {
            return;
        }
        let options = DeleteOptions::uid(&victim.uid);
        let deleted = self
            .client
            .delete::<Pod>(&victim.namespace, &victim.name, &options)
            .await;
        match deleted {
            Ok(_) => {
                let message = format!("Preempted by {kind} {uid} on node {node}");
                self.recorders.of(&report.pod).record(
                    reference(victim),
                    EventKind::Normal,
                    "Preempted",
                    message,
                );
            }
            Err(Error::NotFound(_) | Error::Conflict(_)) => {}
            Err(error) => {
                tracing::warn!(pod = victim.full_name(), %error, "victim not deleted");
            }
        }
    }

    /// The pod's `PodScheduled` and `DisruptionTarget` conditions, as far as the cache keeps them. Empty if the pod is
    /// not cached.
    fn conditions_of(&self, pod: &PodInfo) -> Box<[PodCondition]> {
        let cached = self.pods.get(&pod.namespace, &pod.name);
        cached
            .map(|cached| cached.conditions.clone())
            .unwrap_or_default()
    }

    fn is_late(&self, pod: &PodInfo) -> bool {
        let cached = self.pods.get(&pod.namespace, &pod.name);
        has_moved_on(cached.as_deref(), pod)
    }

    /// Applies a strategic merge patch to the pod's status. Returns `false` if the write failed and is still needed.
    async fn patch(&self, pod: &PodInfo, patch: Value) -> bool {
        let patch = Patch::Strategic(of_exactly(pod, patch));
        match self
            .client
            .patch_status::<Pod>(&pod.namespace, &pod.name, &patch)
            .await
        {
            // NotFound and Conflict mean that the pod was deleted or replaced, so the write is no longer needed.
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict(_)) => true,
            Err(error) => {
                tracing::warn!(pod = pod.full_name(), %error, "pod status not written");
                false
            }
        }
    }
}

/// Whether the pod was bound or recreated while its report was queued.
fn has_moved_on(cached: Option<&CachedPod>, pod: &PodInfo) -> bool {
    // If the pod is not cached, leave the decision to the API server.
    cached.is_some_and(|cached| cached.info.uid != pod.uid || cached.node.is_some())
}

/// Adds the pod's uid to a patch as a precondition.
fn of_exactly(pod: &PodInfo, mut patch: Value) -> Value {
    patch["metadata"]["uid"] = json!(pod.uid);
    patch
}

/// The status patch that sets `PodScheduled` to false and updates the nominated node, for a pod that has the conditions
/// `old`.
fn unschedulable(report: &Report, old: &[PodCondition]) -> Value {
    let condition = PodCondition {
        type_: "PodScheduled".to_owned(),
        status: ConditionStatus::False.to_string(),
        reason: Some(report.reason.to_owned()),
        message: Some(report.message.clone()),
        last_transition_time: Some(Time(now())),
        observed_generation: Some(report.pod.generation),
        last_probe_time: None,
    };
    let mut status = json!({"conditions": [conditions::succeed(old, condition)]});
    if let Some(node) = &report.nominated {
        status["nominatedNodeName"] = json!(node);
    } else if report.gives_up {
        status["nominatedNodeName"] = Value::Null;
    }
    json!({"status": status})
}

/// The status patch which says that the pod's deferred resize fits. The precondition on the resourceVersion `version`
/// keeps the condition from being added after the node has granted the resize.
fn resize_fits(pod: &PodInfo, version: &str) -> Value {
    let condition = PodCondition {
        type_: SCHEDULER_EVALUATION_COMPLETED.to_owned(),
        status: ConditionStatus::True.to_string(),
        reason: Some(EVALUATED.to_owned()),
        last_transition_time: Some(Time(now())),
        observed_generation: Some(pod.generation),
        ..PodCondition::default()
    };
    json!({"metadata": {"resourceVersion": version}, "status": {"conditions": [condition]}})
}

/// The current time in whole seconds, which is the precision of the times in conditions.
fn now() -> Timestamp {
    let now = clock::now();
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, node: Option<&str>) -> CachedPod {
        let pod = json!({"metadata": {"namespace": "a", "name": "p", "uid": uid, "generation": 2}, "spec": {"containers": [], "nodeName": node}});
        serde_json::from_value(pod).expect("a pod")
    }

    #[test]
    fn a_new_message_keeps_the_time_since_which_a_pod_is_unschedulable() {
        let since = "2020-01-01T00:00:00Z";
        let old = json!({"type": "PodScheduled", "status": ConditionStatus::False, "message": "old", "lastTransitionTime": since});
        let cached: CachedPod =
            serde_json::from_value(json!({"status": {"conditions": [old]}})).expect("a pod");
        let report = Report {
            pod: cached.info,
            message: "new".to_owned(),
            nominated: None,
            gives_up: false,
            victims: Vec::new(),
            reason: UNSCHEDULABLE,
            gang: None,
            keeps_condition: false,
        };
        let patch = unschedulable(&report, &cached.conditions);
        assert_eq!(
            patch["status"]["conditions"][0]["lastTransitionTime"],
            since
        );
    }

    #[test]
    fn reports_for_bound_or_recreated_pods_are_dropped() {
        let info = pod("u1", None).info;
        for (cached, late) in [
            (None, false),
            (Some(pod("u1", None)), false),
            (Some(pod("u1", Some("n1"))), true),
            (Some(pod("u2", None)), true),
        ] {
            assert_eq!(has_moved_on(cached.as_ref(), &info), late);
        }
        let mut report = Report {
            pod: Arc::clone(&info),
            message: "why".to_owned(),
            nominated: None,
            gives_up: false,
            victims: Vec::new(),
            reason: UNSCHEDULABLE,
            gang: None,
            keeps_condition: false,
        };
        let patch = of_exactly(&info, unschedulable(&report, &[]));
        let condition = &patch["status"]["conditions"][0];
        assert_eq!(condition["observedGeneration"], 2);
        assert_eq!(patch["metadata"], json!({"uid": "u1"}));
        let promise = |patch: &Value| patch["status"].get("nominatedNodeName").cloned();
        assert_eq!(promise(&patch), None);
        report.gives_up = true;
        assert_eq!(promise(&unschedulable(&report, &[])), Some(Value::Null));
    }
}
