//! Writing one pod's status: only the newest matters, one write at a time, retried until it is in or the pod is gone.
//!
//! Invariant: a status that somebody else changes in the API is written again.

use std::sync::Arc;
use std::time::Duration;

use corten_api::rules::pod::{RESIZE_IN_PROGRESS, RESIZE_PENDING};
use corten_api::rules::resources::has_pod_level;
use corten_base::tasks::{self, TaskKind};
use corten_client::object::Revision;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::traits::{ApiFailure, PodApi, PodRef};

/// First and longest pause between tries.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// The shortest time between a write and its repetition, so that two writers who disagree do not spin.
const REWRITE: Duration = Duration::from_secs(1);
/// How long the watch may show a version from before a write. After that the write may have been lost to a restore.
const WATCH_LAG: Duration = Duration::from_secs(10);
/// How often the status is sent again while the API level drops its pod-level resources or the health of its devices.
const LEVEL_CHECK: Duration = Duration::from_secs(300);
/// After this many denials in a row, the final status no longer holds up the deletion of the object.
const DENIALS_MAX: u32 = 5;

type Write = JoinHandle<Result<Pod, ApiFailure>>;

pub(super) struct Publisher {
    api: Arc<dyn PodApi>,
    /// The pod as the watch shows it, and the status that it should have.
    wanted: Option<(Arc<Pod>, PodStatus)>,
    writing: Option<(Write, PodStatus)>,
    last: Outcome,
    /// Until a write has succeeded, the worker may have started from an outdated pod, whose status is final by now.
    has_written: bool,
}

/// How the last write ended.
enum Outcome {
    None,
    Written {
        status: Box<PodStatus>,
        /// The API's response. Comparing with it ignores what defaults and admission made of the status.
        stored: Box<Pod>,
        at: Instant,
    },
    /// It may still have taken effect.
    Failed {
        at: Instant,
        pause: Duration,
        denials: u32,
    },
    /// The watch ends the worker soon, unless a restore brings the pod back first.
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

    /// Has this status written, unless the API has it already.
    pub(super) fn offer(&mut self, pod: &Arc<Pod>, status: PodStatus) {
        self.wanted = Some((pod.clone(), status));
        self.begin();
    }

    /// Leaves the status as the API has it.
    pub(super) fn withdraw(&mut self) {
        self.wanted = None;
    }

    /// Whether the newest status is written, or never will be.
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

    /// When the next write is due, if one is needed.
    fn due(&self) -> Option<Instant> {
        let (pod, wanted) = self.wanted.as_ref().filter(|_| self.writing.is_none())?;
        match &self.last {
            Outcome::None => Some(Instant::now()),
            Outcome::Written { status, at, .. } if **status != *wanted => Some(*at),
            Outcome::Written { stored, at, .. } => {
                let (seen, written) = (Revision::of(&pod.metadata), Revision::of(&stored.metadata));
                let differs = seen != written && owned(pod, wanted) != owned(stored, wanted);
                let is_dropped = wanted.resources.is_some()
                    && pod.spec.as_ref().is_some_and(has_pod_level)
                    && stored
                        .status
                        .as_ref()
                        .is_some_and(|it| it.resources.is_none());
                let is_dropped = is_dropped
                    || (has_device_health(wanted) && !stored.status.iter().any(has_device_health));
                differs
                    .then(|| *at + if seen > written { REWRITE } else { WATCH_LAG })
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
        let (api, copy) = (self.api.clone(), status.clone());
        let write = tasks::spawn("pod-status", TaskKind::Background, async move {
            let written = api.write_status(&pod, &copy, version.as_deref()).await;
            written.inspect_err(|error| {
                tracing::debug!(pod = %PodRef::of(&pod), %error, "status not written yet");
            })
        });
        self.writing = Some((write, status));
    }

    /// Returns when a write has ended or is due; the caller then offers its status again. Cancel-safe.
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
                let (status, stored) = (Box::new(status), Box::new(stored));
                Outcome::Written { status, stored, at }
            }
            Ok(Err(ApiFailure::Gone)) => Outcome::Gone { at },
            Ok(Err(ApiFailure::Refused(_))) => failed(0),
            // A write that panics would do so again.
            Ok(Err(ApiFailure::Denied(_))) | Err(_) => failed(denials + 1),
        };
    }

    /// Deletes the object; retried until it is gone.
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

/// The part of a pod's status that the node agent owns; `ours` names its conditions.
fn owned(pod: &Pod, ours: &PodStatus) -> PodStatus {
    let mut status = pod.status.clone().unwrap_or_default();
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|it| {
            [RESIZE_PENDING, RESIZE_IN_PROGRESS].contains(&it.type_.as_str())
                || (ours.conditions.iter().flatten()).any(|our| our.type_ == it.type_)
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
