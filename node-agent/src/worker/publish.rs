//! Writes one pod's status to the API. Only the newest status matters, and one write runs at a time. A write is retried
//! until it succeeds or the pod is gone.
//!
//! Invariant: a status that somebody else changes in the API is written again.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::pod::{
    RESIZE_IN_PROGRESS, RESIZE_PENDING, SCHEDULER_EVALUATION_COMPLETED, condition,
};
use corten_api::rules::resources::has_pod_level;
use corten_base::tasks::{self, TaskKind};
use corten_client::object::Revision;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::traits::{ApiFailure, PodApi, PodRef};

/// The first and the longest pause between retries of a pod's status write or deletion.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// The shortest time between a write of a pod's status and writing it again after somebody else has changed it. It
/// keeps two writers that disagree from looping at full speed.
const REWRITE: Duration = Duration::from_secs(1);
/// How long the pod watch may still show a version from before a status write. After that time the write may have been
/// lost to a restore of the store, and is repeated.
const WATCH_LAG: Duration = Duration::from_secs(10);
/// How often a pod's status is written again while the API server drops its pod-level resources or device health,
/// because the cluster's API level is too old for those fields.
const LEVEL_CHECK: Duration = Duration::from_secs(300);
/// How often a pod's status is written again while the scheduler says that its deferred resize fits. The write removes
/// that condition, so the scheduler can preempt again if another pod has taken the room.
const RESIZE_CHECK: Duration = Duration::from_secs(60);
/// After this many denied status writes in a row, the pod's final status no longer holds up the deletion of the Pod
/// object.
const DENIALS_MAX: u32 = 5;

type Write = JoinHandle<Result<Pod, ApiFailure>>;

pub(super) struct Publisher {
    api: Arc<dyn PodApi>,
    /// The pod as the watch shows it, and the status that it should have.
    wanted: Option<(Arc<Pod>, PodStatus)>,
    writing: Option<(Write, PodStatus)>,
    last: Outcome,
    /// Whether a status write has succeeded. Until then, writes are conditional on the `resourceVersion`, because the
    /// worker may have started from an outdated pod whose status is final by now.
    has_written: bool,
}

/// How the last write of a pod's status ended.
enum Outcome {
    None,
    Written {
        status: Box<PodStatus>,
        /// The pod as the API server returned it from the write. Comparing later versions with this pod ignores the
        /// changes that defaulting and admission made to the status.
        stored: Box<Pod>,
        at: Instant,
    },
    /// The status write returned an error, but may still have taken effect.
    Failed {
        at: Instant,
        pause: Duration,
        denials: u32,
    },
    /// The pod is gone from the API. The pod watch ends the worker soon, unless a restore of the store brings the pod
    /// back first.
    Gone {
        at: Instant,
    },
}

impl Publisher {
    pub(super) fn new(api: Arc<dyn PodApi>) -> Self {
        Self {
            api,
            wanted: None,
            writing: None,
            last: Outcome::None,
            has_written: false,
        }
    }

    /// Makes `status` the pod's wanted status, and starts to write it unless the API already has it.
    pub(super) fn offer(&mut self, pod: &Arc<Pod>, status: PodStatus) {
        self.wanted = Some((pod.clone(), status));
        self.begin();
    }

    /// Drops the wanted status, so that the pod's status stays as the API has it.
    pub(super) fn withdraw(&mut self) {
        self.wanted = None;
    }

    /// Whether nothing remains to wait for in publishing the pod's status. That is so if the newest status has been
    /// written to the API, or if it never will be, because the pod is gone or the API server keeps denying the write.
    pub(super) fn is_settled(&self) -> bool {
        let Some((_, wanted)) = &self.wanted else {
            return true;
        };
        match &self.last {
            Outcome::None => false,
            Outcome::Written { status, .. } => self.writing.is_none() && **status == *wanted,
            Outcome::Failed { denials, .. } => *denials >= DENIALS_MAX,
            Outcome::Gone { .. } => true,
        }
    }

    /// When the next write of the pod's status is due. `None` if no write is needed, or if one is in flight.
    fn due(&self) -> Option<Instant> {
        let (pod, wanted) = self.wanted.as_ref().filter(|_| self.writing.is_none())?;
        match &self.last {
            Outcome::None => Some(Instant::now()),
            Outcome::Written { status, at, .. } if **status != *wanted => Some(*at),
            Outcome::Written { stored, at, .. } => {
                let seen = Revision::of(&pod.metadata);
                let written = Revision::of(&stored.metadata);
                let differs = seen != written && owned(pod, wanted) != owned(stored, wanted);
                let is_dropped = wanted.resources.is_some()
                    && pod.spec.as_ref().is_some_and(has_pod_level)
                    && stored
                        .status
                        .as_ref()
                        .is_some_and(|it| it.resources.is_none());
                let is_dropped = is_dropped
                    || (has_device_health(wanted) && !stored.status.iter().any(has_device_health));
                let is_evaluated = condition(pod, SCHEDULER_EVALUATION_COMPLETED).is_some();
                differs
                    .then(|| *at + if seen > written { REWRITE } else { WATCH_LAG })
                    .or_else(|| is_evaluated.then(|| *at + RESIZE_CHECK))
                    .or_else(|| is_dropped.then(|| *at + LEVEL_CHECK))
            }
            Outcome::Failed { at, pause, .. } => Some(*at + *pause),
            Outcome::Gone { at } => Some(*at + WATCH_LAG),
        }
    }

    fn begin(&mut self) {
        let is_due = self.due().is_some_and(|due| due <= Instant::now());
        let Some((pod, status)) = self.wanted.as_ref().filter(|_| is_due).cloned() else {
            return;
        };
        let version = pod.metadata.resource_version.clone();
        let version = version.filter(|_| !self.has_written);
        let api = self.api.clone();
        let copy = status.clone();
        let write = tasks::spawn("pod-status", TaskKind::Background, async move {
            let written = api.write_status(&pod, &copy, version.as_deref()).await;
            written.inspect_err(|error| {
                tracing::debug!(pod = %PodRef::of(&pod), %error, "status not written yet");
            })
        });
        self.writing = Some((write, status));
    }

    /// Waits until a status write has ended or the next write is due. The caller must then offer its status again.
    /// Cancel-safe.
    pub(super) async fn progress(&mut self) {
        let Some((write, _)) = &mut self.writing else {
            return match self.due() {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            };
        };
        let result = write.await;
        let Some((_, status)) = self.writing.take() else {
            return;
        };
        let at = Instant::now();
        let (pause, denials) = match self.last {
            Outcome::Failed { pause, denials, .. } => ((pause * 2).min(RETRY.1), denials),
            _ => (RETRY.0, 0),
        };
        let failed = |denials| Outcome::Failed { at, pause, denials };
        self.last = match result {
            Ok(Ok(stored)) => {
                self.has_written = true;
                let status = Box::new(status);
                let stored = Box::new(stored);
                Outcome::Written { status, stored, at }
            }
            Ok(Err(ApiFailure::Gone)) => Outcome::Gone { at },
            Ok(Err(ApiFailure::Refused(_))) => failed(0),
            // A write task that panicked counts as a denial, because a retry would panic again.
            Ok(Err(ApiFailure::Denied(_))) | Err(_) => failed(denials + 1),
        };
    }

    /// Deletes the Pod object, and retries until the object is gone.
    pub(super) async fn delete(&self, pod: &PodRef) {
        let mut pause = RETRY.0;
        loop {
            match self.api.delete(pod).await {
                Ok(()) | Err(ApiFailure::Gone) => return,
                Err(ApiFailure::Refused(cause) | ApiFailure::Denied(cause)) => {
                    tracing::warn!(%pod, cause, "the pod's object could not be deleted yet");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY.1);
                }
            }
        }
    }
}

fn has_device_health(status: &PodStatus) -> bool {
    let mut containers = status.container_statuses.iter().flatten();
    containers.any(|it| it.allocated_resources_status.is_some())
}

/// The part of a pod's status that the node agent owns. Of the conditions, only the resize conditions and the types
/// that appear in `ours` are kept.
fn owned(pod: &Pod, ours: &PodStatus) -> PodStatus {
    let mut status = pod.status.clone().unwrap_or_default();
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| {
            [RESIZE_PENDING, RESIZE_IN_PROGRESS].contains(&condition.type_.as_str())
                || (ours.conditions.iter().flatten()).any(|our| our.type_ == condition.type_)
        });
        conditions.sort_by(|a, b| a.type_.cmp(&b.type_));
    }
    PodStatus {
        nominated_node_name: None,
        resource_claim_statuses: None,
        extended_resource_claim_status: None,
        ..status
    }
}

#[cfg(test)]
mod tests;
